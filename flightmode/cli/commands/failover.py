"""`flightmode failover`: promote a node by hand when an automatic failover would be unsafe."""

import asyncio
from dataclasses import asdict, replace
from typing import Annotated

import typer
from rich.table import Table

from flightmode.cli.cluster_request_helpers import confirm_cluster_name, submit_and_print
from flightmode.cli.options import AsJson, ConfigPath, TlsDirectory
from flightmode.cli.output import err, format_time
from flightmode.config import policy_of
from flightmode.errors import FlightmodeError, RequestRefused, RequestWrong, StandbyIncomplete
from flightmode.errors.base import ErrorCase
from flightmode.errors.node_reports import LeaderLacksWal
from flightmode.model.cluster.policy import Policy
from flightmode.model.monitoring.status import Status
from flightmode.model.text.format_duration import humanize_duration
from flightmode.operations.clients.api import ClusterClient, fetch_freshest_status
from flightmode.operations.clients.submit_and_await_request import OperatorRequest, operator_client
from flightmode.operations.failover import (
    choose_best_candidate,
    describe_data_loss,
    describe_waiting_leader,
    refuse_if_leader_alive,
    require_term,
)
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir

_WAIT_S = 120.0
_WAIT_HELP = "Seconds to wait for the result; 0: don't wait. Default: 120, and longer while the node recovers WAL."
_DROP_HELP = "Proceed even if a reachable copy has commits that the node can't recover. They are lost."
_TRUST_HELP = "After FM634, let the leader recover a timeline that exists only in the backups."
_TO_HELP = "The node to promote. Default: the node with the most data."
_WITHOUT_HELP = "Don't recover the witness's WAL. Commits that only it has are lost."


def failover(
    accept_data_loss: Annotated[
        bool, typer.Option("--accept-data-loss", help="Confirm that acknowledged commits may be lost.")
    ] = False,
    to: Annotated[str | None, typer.Option("--to", help=_TO_HELP)] = None,
    without_witness: Annotated[bool, typer.Option("--without-witness", help=_WITHOUT_HELP)] = False,
    drop_commits: Annotated[bool, typer.Option("--drop-commits", help=_DROP_HELP)] = False,
    trust_backups: Annotated[bool, typer.Option("--trust-backups", help=_TRUST_HELP)] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for the cluster's name.")] = False,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    wait: Annotated[float | None, typer.Option("--wait", metavar="SECONDS", help=_WAIT_HELP, min=0)] = None,
    json: AsJson = False,
) -> None:
    """Promote a node even though it may lack acknowledged commits.

    Failover is automatic whenever no commit can be lost. Otherwise the failed primary had no synchronous standby,
    so try to restart its machine. Use this command only if the machine will never come back, or if waiting costs
    more than the newest commits. While the primary is alive, the command is refused.

    To avoid split-brain, first make sure that the old machine is off. If it is only cut off from etcd, it still
    acknowledges commits, and all of them will be lost.

    The node first recovers WAL from the witness and the backups, if necessary by a rebuild that keeps its old data.
    If a reachable copy has commits that the node can't recover, the command lists them and promotes nothing. If a
    copy is unreachable, the command names it and asks again, unless you gave --yes.

    During a pause, the command promotes a node that has every commit, so nothing is lost.
    """
    cluster_dir = load_cluster_dir(config)
    if not accept_data_loss:
        text = "this may lose acknowledged commits: add --accept-data-loss to continue"
        raise RequestWrong(text, hint="flightmode failover --help")
    wished = None if to is None else cluster_dir.require_node(to)

    async def go() -> None:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None)) as cluster:
            status = (await fetch_freshest_status(cluster)).status
            refuse_if_leader_alive(status)
            target = wished or choose_best_candidate(status)
            policy = policy_of(cluster_dir.config)
            options = {"without_witness": without_witness, "drop_commits": drop_commits, "trust_backups": trust_backups}
            _print_loss(status, target, policy, **options)
            if not yes:
                confirm_cluster_name(cluster_dir.config.cluster.name)
            # The target then signs the order itself, so no difference of keys can stop it.
            cluster.prefer_node(target)
            options["accept_data_loss"] = True
            body: dict[str, object] = {"to": target, **{key: True for key, is_set in options.items() if is_set}}
            wait_s = _WAIT_S if wait is None else wait
            request = OperatorRequest("/failover", body, wait_s, lambda s: s.writes == target, wait is None)
            name = None if yes else cluster_dir.config.cluster.name
            await _submit_failover(cluster, request, name, json=json)

    asyncio.run(go())


def _print_loss(
    status: Status, target: str, policy: Policy, *, without_witness: bool, drop_commits: bool, trust_backups: bool
) -> None:
    if trust_backups and (drop_commits or target != require_term(status).leader):
        raise RequestWrong(
            "--trust-backups needs --to with the leader, and no --drop-commits", hint=LeaderLacksWal.hint
        )
    if target == require_term(status).leader:
        err.print(describe_waiting_leader(status, drop_commits=drop_commits, trust_backups=trust_backups), markup=False)
    else:
        loss = describe_data_loss(status, target, policy, without_witness=without_witness)
        err.print(build_candidates_table(status, target, loss))


async def _submit_failover(
    cluster: ClusterClient, request: OperatorRequest, name: str | None, *, json: bool
) -> dict[str, object]:
    """Print each loss that the node finds before it may go on.  With the cluster's `name`, a person confirms it."""
    if request.wait_s <= 0:
        err.print(
            "With --wait 0, this command does not learn which copies answer. The node goes on without the others."
        )
        return await submit_and_print(cluster, request, json=json)
    careful_request = replace(request, body={**request.body, "stop_at_any_loss": True})
    try:
        return await submit_and_print(cluster, careful_request, json=json)
    except FlightmodeError as refusal:
        if "trust_backups" in request.body:
            raise  # It gives nothing up, so there is no loss to confirm.
        if StandbyIncomplete.code in refusal.message or LeaderLacksWal.code in refusal.message:
            return await _confirm_and_submit(cluster, request, refusal, name, json=json)
        raise


async def _confirm_and_submit(
    cluster: ClusterClient, request: OperatorRequest, refusal: FlightmodeError, name: str | None, *, json: bool
) -> dict[str, object]:
    """Ask again about a loss that a repeated command could not show either.

    No preview replays WAL, and only one with `--drop-commits` restores a backup.
    A waiting leader's preview fetches nothing.
    """
    shown = []
    while True:
        _confirm_loss(refusal, name, may_drop="drop_commits" in request.body)
        shown.append(refusal.preview)
        named: dict[str, object] = {"named_loss": refusal.message}
        if refusal.preview is not None:
            named["preview"] = asdict(refusal.preview)
        try:
            return await submit_and_print(cluster, replace(request, body={**request.body, **named}), json=json)
        except FlightmodeError as later:
            if later.preview is None or later.preview in shown or not _is_found_late(later, refusal):
                raise
            refusal = later


def _is_found_late(later: FlightmodeError, confirmed: FlightmodeError) -> bool:
    if later.case == ErrorCase.REPLAY_SHORT or LeaderLacksWal.code in later.message:
        return True
    if later.case != ErrorCase.COPY_SILENT or later.preview is None or confirmed.preview is None:
        return False
    # A shorter plan means that a copy with more WAL has just fallen silent.  It may be back in a moment.
    return confirmed.preview.covers_end(later.preview.end)


def _confirm_loss(refusal: FlightmodeError, name: str | None, *, may_drop: bool) -> None:
    found = refusal.message
    is_loss = refusal.case in (ErrorCase.LOSES_COMMITS, ErrorCase.REPLAY_SHORT) or LeaderLacksWal.code in found
    if is_loss and not may_drop:
        text = f"{found}. Remove the cause and repeat the command. To give those commits up, add --drop-commits"
        raise RequestRefused(text, hint=StandbyIncomplete.hint)
    if name is None:
        err.print(f"{found}. Going on because of --yes: any later commits are lost.", markup=False)
        return
    err.print(f"{found}. If you continue, all later commits are lost.", markup=False)
    confirm_cluster_name(name)


def build_candidates_table(status: Status, target: str, loss: str) -> Table:
    """Build a table of each database node's last known WAL position, and what may be lost."""
    state = require_term(status)
    table = Table(title=f"promoting {target}: what it may lack", title_justify="left", box=None, expand=False)
    for title in ("node", "last seen as", "timeline", "WAL up to", "last heard"):
        table.add_column(title, header_style="dim")
    for node in status.nodes:
        if node.kind == "database":
            heard = "now" if node.heard else _format_time_ago(node.silent_s)
            timeline = "" if node.timeline is None else str(node.timeline)
            cells = (node.name, node.role, timeline, node.position or "unknown", heard)
            table.add_row(*cells)
    table.caption_justify = "left"
    table.caption = (
        f"{state.leader} leads term {state.term} since {format_time(state.since_wall_s)}, mode "
        f"{state.mode}. {loss} Its data directory is kept: when it "
        f"comes back, it is not overwritten unless a copy is saved. {target} takes over once "
        f"{state.leader} has been silent for its whole ttl. Turn its machine off first."
    )
    return table


def _format_time_ago(silent_s: float | None) -> str:
    return "not recently" if silent_s is None else f"{humanize_duration(silent_s)} ago"
