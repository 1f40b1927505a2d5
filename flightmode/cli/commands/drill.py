"""`flightmode drill`: rehearse a failure on your own cluster."""

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

import typer

from flightmode.cli import drill_report
from flightmode.cli.cluster_request_helpers import confirm_cluster_name
from flightmode.cli.commands.drill_disaster import disaster
from flightmode.cli.options import AsJson, ConfigPath, TlsDirectory
from flightmode.cli.output import err, out, print_json
from flightmode.cli.require_keys import require_keys
from flightmode.errors import DrillOutcomeUnknown, RequestRefused, RequestWrong
from flightmode.model.drills.drill import (
    ALL,
    DrillKind,
    DrillPlan,
    DrillResultRecord,
    DrillStartRequest,
    DrillVerdict,
    RunningDrill,
)
from flightmode.model.text.plural import format_count
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, load_cluster_dir
from flightmode.parts.drills.operations.drill_client import DrillClient, refuse_during_drill
from flightmode.store import codec

drill = typer.Typer(name="drill")

Yes = Annotated[bool, typer.Option("--yes", help="Do not ask for the cluster's name.")]

_INTERRUPTED: Final = 130
_KINDS: Final = {
    DrillKind.PRIMARY: "Kill the primary's PostgreSQL. The standby must take over.",
    DrillKind.HOST: "Simulate losing the primary's machine. The standby must take over.",
    DrillKind.LINK: "Partition the primary from the other nodes. The standby must take over.",
    DrillKind.STANDBY: "Simulate losing the standby's machine. Writes must continue.",
    DrillKind.WITNESS: "Simulate losing the witness. Clients must be unaffected.",
    DrillKind.ENTRY: "Stop one web entry. The others must serve the site.",
    DrillKind.RESTORE: "Restore the backups beside the standby, and check them.",
    DrillKind.ALERT: "Send a test alarm to everyone.",
}
_EXIT: Final = (
    "Exit status: 0 passed; 1 failed, refused, aborted or unknown; 69 no node answers; 75 "
    "completion was not observed; 130 Ctrl-C."
)


@dataclass(frozen=True, slots=True)
class _DrillOptions:
    """The cluster, and the options that all forms of the command share."""

    cluster_dir: ClusterDir
    tls: Path | None
    json: bool

    def run_with_client[T](self, work: Callable[[DrillClient], Awaitable[T]]) -> T:
        async def connected() -> T:
            async with operator_client(
                self.cluster_dir, self.cluster_dir.find_operator_cert(self.tls, None)
            ) as cluster:
                return await work(DrillClient(cluster))

        return asyncio.run(connected())


@drill.callback(invoke_without_command=True)
def drills(
    context: typer.Context,
    every: Annotated[
        bool, typer.Option("--all", help="Run every drill that applies, until one does not pass.")
    ] = False,
    abort: Annotated[bool, typer.Option("--abort", help="Abort the running drill and cancel queued ones.")] = False,
    yes: Yes = False,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """Inject a failure into your own cluster, and measure its impact on clients.

    Without a kind, it shows the running drill and the last result of each kind. Drills run in the cluster, so they
    continue if you close the terminal. Ctrl-C aborts it.
    Exit status with --all: 0 all passed; 1 one did not; 69 no node answers; 75 completion was not observed; 130
    Ctrl-C.
    """
    if (kind := context.invoked_subcommand) is not None:
        sources = (context.get_parameter_source(name) for name in context.params)
        if any(each is not None and each.name == "COMMANDLINE" for each in sources):
            text = f"options belong behind `{kind}`, and --all and --abort take no kind"
            raise RequestWrong(text, hint=f"flightmode drill {kind} --help")
        return
    require_keys(context)
    if every and abort:
        raise RequestWrong("choose either --all or --abort", hint="flightmode drill --help")
    asked = _DrillOptions(load_cluster_dir(config), tls, json)
    if every:
        _run_drills(asked, ALL, yes=yes)
    elif abort:
        _abort_drill(asked)
    else:
        _print_drill_overview(asked)


def _register_drill_command(kind: DrillKind) -> None:
    def one(
        yes: Yes = False, config: ConfigPath = DEFAULT_CONFIG, tls: TlsDirectory = None, json: AsJson = False
    ) -> None:
        _run_drills(_DrillOptions(load_cluster_dir(config), tls, json), (kind,), yes=yes)

    drill.command(kind.value, help=f"{_KINDS[kind]}\n\n{_EXIT}")(one)


for _kind in ALL:
    _register_drill_command(_kind)
drill.command(DrillKind.DISASTER.value)(disaster)


def _print_drill_overview(asked: _DrillOptions) -> None:
    answer, history = (
        asked.run_with_client(DrillClient.fetch_current),
        asked.run_with_client(DrillClient.fetch_history),
    )
    if asked.json:
        last = drill_report.last_results(answer, history)
        print_json({**codec.to_data(answer), "last": {k: codec.to_data(x) for k, x in last.items()}})
        return
    for each in drill_report.render_overview(answer, history):
        out.print(each)


def _abort_drill(asked: _DrillOptions) -> None:
    request = asked.run_with_client(DrillClient.abort)
    results = () if request is None else _follow_drills(asked, request)
    if asked.json:
        print_json({"request": request, "results": [*map(codec.to_data, results)]})
    else:
        out.print("no drill is running" if request is None else "the drills have ended")
    if any(each.verdict in (DrillVerdict.FAILED, DrillVerdict.UNKNOWN) for each in results):
        raise typer.Exit(1)


def _run_drills(asked: _DrillOptions, kinds: Sequence[DrillKind], *, yes: bool) -> None:
    before = asked.run_with_client(DrillClient.fetch_current).drills
    refuse_during_drill(before, "nothing was started")
    plans = asked.run_with_client(lambda drilling: drilling.fetch_plans(kinds)).plans
    name, chosen = asked.cluster_dir.config.cluster.name, _choose_drill_kinds(plans, before.failed)
    if not (asked.json and yes):
        _announce_drills(plans)
    if not yes:
        confirm_cluster_name(name)
    start, is_interrupted = DrillStartRequest(chosen, name, secrets.token_hex(8)), False
    try:
        asked.run_with_client(lambda drilling: drilling.start(start))
        results = _follow_drills(asked, start.id)
    except KeyboardInterrupt:
        is_interrupted = True
        err.print("aborting; another Ctrl-C stops watching, and the cluster heals by itself")
        asked.run_with_client(lambda drilling: drilling.abort_with_retries(start.id))
        results = _follow_drills(asked, start.id)
    if not results and not is_interrupted:
        raise DrillOutcomeUnknown("the request has ended without a result: somebody may have aborted it")
    apply = {each.kind for each in plans if not each.not_applicable}
    passed = bool(apply) and apply <= {e.kind for e in results if e.verdict is DrillVerdict.PASSED}
    _print_final_results(asked, plans, results, passed=passed)
    if is_interrupted or not passed:
        raise typer.Exit(_INTERRUPTED if is_interrupted else 1)


def _choose_drill_kinds(plans: Sequence[DrillPlan], failed: Sequence[DrillKind]) -> tuple[DrillKind, ...]:
    """Return the kinds to ask for.  Raises RequestRefused if there is none.

    A failed kind that no longer applies is among them, so that the cluster forgets its failure.
    """
    chosen = tuple(
        each.kind
        for each in plans
        if (each.kind in failed if each.not_applicable else not drill_report.list_lasting_obstacles(each))
    )
    if chosen:
        return chosen
    for plan in plans:
        if lasting := drill_report.list_lasting_obstacles(plan):
            head = f"nothing was started: the guard refuses the drill `{plan.kind}`:"
            text = "\n".join((head, *(each.what for each in lasting)))
            raise RequestRefused(text, hint=lasting[0].remedy)
    why = "; ".join(f"{each.kind}: {each.not_applicable}" for each in plans)
    raise RequestRefused(f"this cluster has no such drill. {why}", hint="flightmode drill")


def _announce_drills(plans: Sequence[DrillPlan]) -> None:
    for plan in plans:
        for line in drill_report.render_announcement(plan):
            err.print(line)
    if len(plans) > 1:
        err.print("Each drill waits for a whole cluster, and then finds its machine again.")
    err.print("Ctrl-C aborts. If this command dies, the cluster finishes by itself.")


def _follow_drills(asked: _DrillOptions, request: str) -> tuple[DrillResultRecord, ...]:
    began_s = time.monotonic()

    def tell(news: RunningDrill | DrillResultRecord) -> None:
        if not asked.json:
            err.print(drill_report.render_progress(news, time.monotonic() - began_s))

    return asked.run_with_client(lambda drilling: drilling.watch_progress(request, tell))


def _print_final_results(
    asked: _DrillOptions, plans: Sequence[DrillPlan], results: Sequence[DrillResultRecord], *, passed: bool
) -> None:
    skipped = {each.kind: each.not_applicable for each in plans if each.not_applicable}
    ran = {each.kind for each in results}
    not_run = [each.kind for each in plans if each.kind not in ran and each.kind not in skipped]
    refused = {each.kind: found[0].what for each in plans if (found := drill_report.list_lasting_obstacles(each))}
    if asked.json:
        left_out = {"skipped": skipped, "refused": refused, "not_run": not_run}
        print_json({"passed": passed, "results": [*map(codec.to_data, results)], **left_out})
        return
    if results:
        out.print(drill_report.build_results_table(results))
    for kind, why in skipped.items():
        out.print(f"{kind}: skipped: {why}")
    for kind, why in refused.items():
        out.print(f"{kind}: refused: {why}")
    for line in drill_report.render_remedies(results):
        out.print(line)
    if not_run:
        out.print(f"not run: {', '.join(not_run)}")
    if passed:
        out.print(f"{format_count(len(plans) - len(skipped), 'drill')} passed", style="bold green")
