"""`flightmode first-aid`: clear a lock queue, free a full pool, or stop a wraparound."""

import asyncio
from collections.abc import Sequence
from typing import Annotated

import typer

from flightmode.cli.exit_status import DONE_IN_PART
from flightmode.cli.options import AsJson, ConfigPath, TlsDirectory
from flightmode.cli.output import err, out, print_json
from flightmode.errors import FirstAidFailed, FirstAidUnknown, NotConfirmed
from flightmode.model.monitoring.first_aid import (
    COMMAND,
    AppliedRemedy,
    Remedy,
    RemedyOutcome,
    describe_applied_remedy,
    describe_remedy,
)
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.first_aid import FirstAidOverview, fetch_overview, request_remedies, wait_for_remedies
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.store import codec


def first_aid(
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what it would do.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for a confirmation.")] = False,
    wait: Annotated[
        float, typer.Option("--wait", min=0, metavar="SECONDS", help="How long to await the outcome.")
    ] = 300,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """Clear a lock queue or an exhausted connection pool, or avert transaction ID wraparound.

    The command shows its plan and asks for confirmation. It cancels a statement that heads a long lock queue, and
    terminates an idle-in-transaction session that blocks others. In an exhausted pool, it ends leaked transactions
    or cancels the query that holds most connections, provided they have written nothing. It vacuums tables that
    approach wraparound.

    Exit status: 0 done, or nothing to do; 1 it did not help; 3 its vacuum or its check still runs; 69 the outcome
    is unknown.
    """
    cluster_dir = load_cluster_dir(config)
    keys = cluster_dir.find_operator_cert(tls, None)

    async def look() -> FirstAidOverview:
        async with operator_client(cluster_dir, keys) as cluster:
            return await fetch_overview(cluster)

    async def apply(seen: FirstAidOverview, plan: Sequence[Remedy]) -> tuple[AppliedRemedy, ...]:
        async with operator_client(cluster_dir, keys, seen.node) as node, operator_client(cluster_dir, keys) as cluster:
            return await wait_for_remedies(cluster, seen, plan, wait) if await request_remedies(node, plan) else ()

    seen = asyncio.run(look())
    if seen.node is None:
        raise FirstAidUnknown("no steward has looked at a primary in the last 15 s")
    plan = [each for each in seen.plan if not each.obstacle]
    acts = earlier = tuple(each for each in seen.acts if each.outcome is RemedyOutcome.RUNNING)
    for each in plan:
        (err if json else out).print(describe_remedy(each))
    if plan and not dry_run:
        if not (yes or _ask_confirmation()):
            raise NotConfirmed("you have not confirmed it", hint="flightmode first-aid --yes", changed_nothing=True)
        acts = asyncio.run(apply(seen, plan))
        if earlier:
            running = {x.id for x in asyncio.run(look()).acts if x.outcome is RemedyOutcome.RUNNING}
            acts += tuple(each for each in earlier if each.id in running)
    if json:
        print_json({"plan": _to_json_list(seen.plan), "acts": _to_json_list(acts)})
    else:
        _print_outcome(seen, acts, asked=bool(plan) and not dry_run)
    failures = [f"{each.why}. {each.obstacle}" for each in seen.plan if each.obstacle]
    failures += [each.seen for each in acts if each.outcome is RemedyOutcome.FAILED]
    if failures:
        raise FirstAidFailed(failures[0])
    if not dry_run and any(each.outcome is RemedyOutcome.RUNNING for each in acts):
        raise typer.Exit(DONE_IN_PART)


def _ask_confirmation() -> bool:
    try:
        return typer.confirm("Do this now?", err=True)
    except typer.Abort:
        return False


def _to_json_list(values: Sequence[object]) -> list[object]:
    return [codec.to_data(each) for each in values]


def _print_outcome(seen: FirstAidOverview, acts: Sequence[AppliedRemedy], *, asked: bool) -> None:
    for act in acts:
        if act.outcome is RemedyOutcome.RUNNING:
            question = (
                "customers are served: flightmode status" if act.remedy.pool_pids else f"it still runs: {COMMAND}"
            )
            out.print(f"{describe_applied_remedy(act)} To see whether {question}")
        elif act.outcome is not RemedyOutcome.FAILED:
            out.print(f"{act.outcome}: {act.remedy.what}. {act.seen}")
    if asked and not acts:
        out.print("Nothing was done: that is no longer needed.")
    elif not (acts or seen.plan):
        out.print("No remedy would help now. To see what is wrong: flightmode status")
