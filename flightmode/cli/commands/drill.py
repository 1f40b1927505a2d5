"""`flightmode drill`: rehearse a failure on your own cluster."""

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final, TypeVar

import typer

from flightmode.cli import drill_report
from flightmode.cli.commands.drill_disaster import disaster
from flightmode.cli.options import AsJson, ConfigPath, TlsDirectory
from flightmode.cli.requests import confirm
from flightmode.cli.show import as_json, err, out
from flightmode.errors import DrillUnseen, RequestRefused, RequestWrong
from flightmode.model.drill import ALL, Drill, Kind, Plan, Result, Start, Verdict
from flightmode.model.plural import counted
from flightmode.operations.clients.requests import by_operator
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, ClusterDir, place
from flightmode.parts.drills.operations.requests import Drilling, refuse_during
from flightmode.store import codec

T = TypeVar("T")

drill = typer.Typer(name="drill")

Yes = Annotated[bool, typer.Option("--yes", help="Do not ask for the cluster's name.")]

_INTERRUPTED: Final = 130
_KINDS: Final = {
    Kind.PRIMARY: "Kill the primary's PostgreSQL. The standby must take over.",
    Kind.HOST: "Silence the primary's machine. The standby must take over.",
    Kind.LINK: "Cut the primary off from the other nodes. The standby must take over.",
    Kind.STANDBY: "Silence the standby's machine. Writes must go on without it.",
    Kind.WITNESS: "Silence the witness. Nobody must notice.",
    Kind.ENTRY: "Stop one web entry. The others must serve the site.",
    Kind.RESTORE: "Restore the backups beside the standby, and check them.",
    Kind.ALERT: "Send a test alarm to everyone.",
}
_EXIT: Final = (
    "Exit status: 0 passed; 1 failed, refused, aborted or unknown; 69 no node answers; 75 the "
    "command did not see the end; 130 Ctrl-C."
)


@dataclass(frozen=True, slots=True)
class _Asked:
    """The cluster, and the options that all forms of the command share."""

    here: ClusterDir
    tls: Path | None
    json: bool

    def run(self, work: Callable[[Drilling], Awaitable[T]]) -> T:
        async def connected() -> T:
            async with by_operator(self.here, self.here.tls(self.tls, None)) as cluster:
                return await work(Drilling(cluster))

        return asyncio.run(connected())


@drill.callback(invoke_without_command=True)
def drills(
    context: typer.Context,
    every: Annotated[
        bool, typer.Option("--all", help="Run every drill that applies, until one does not pass.")
    ] = False,
    abort: Annotated[
        bool, typer.Option("--abort", help="End the running drill, and drop the waiting ones.")
    ] = False,
    yes: Yes = False,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """Rehearse a failure on your own cluster, and measure what customers would get.

    Without a kind, it shows the running drill and the last result of each kind. The cluster runs a
    drill by itself, so a closed terminal changes nothing. Ctrl-C aborts it.
    Exit status with --all: 0 all passed; 1 one did not; 69 no node answers; 75 the command did not
    see the end; 130 Ctrl-C.
    """
    if (kind := context.invoked_subcommand) is not None:
        sources = (context.get_parameter_source(name) for name in context.params)
        if any(each is not None and each.name == "COMMANDLINE" for each in sources):
            text = f"options belong behind `{kind}`, and --all and --abort take no kind"
            raise RequestWrong(text, hint=f"flightmode drill {kind} --help")
        return
    if every and abort:
        raise RequestWrong("choose either --all or --abort", hint="flightmode drill --help")
    asked = _Asked(place(config), tls, json)
    if every:
        _run(asked, ALL, yes=yes)
    elif abort:
        _abort(asked)
    else:
        _show(asked)


def _add(kind: Kind) -> None:
    def one(
        yes: Yes = False,
        config: ConfigPath = DEFAULT_CONFIG,
        tls: TlsDirectory = None,
        json: AsJson = False,
    ) -> None:
        _run(_Asked(place(config), tls, json), (kind,), yes=yes)

    drill.command(kind.value, help=f"{_KINDS[kind]}\n\n{_EXIT}")(one)


for _kind in ALL:
    _add(_kind)
drill.command(Kind.DISASTER.value)(disaster)


def _show(asked: _Asked) -> None:
    answer, history = asked.run(Drilling.now), asked.run(Drilling.history)
    if asked.json:
        last = drill_report.last_results(answer, history)
        as_json({**codec.to_data(answer), "last": {k: codec.to_data(x) for k, x in last.items()}})
        return
    for each in drill_report.overview(answer, history):
        out.print(each)


def _abort(asked: _Asked) -> None:
    request = asked.run(Drilling.abort)
    results = () if request is None else _watch(asked, request)
    if asked.json:
        as_json({"request": request, "results": [*map(codec.to_data, results)]})
    else:
        out.print("no drill is running" if request is None else "the drills have ended")
    if any(each.verdict in (Verdict.FAILED, Verdict.UNKNOWN) for each in results):
        raise typer.Exit(1)


def _run(asked: _Asked, kinds: Sequence[Kind], *, yes: bool) -> None:
    before = asked.run(Drilling.now).drills
    refuse_during(before, "nothing was started")
    plans = asked.run(lambda drilling: drilling.plans(kinds)).plans
    name, chosen = asked.here.config.cluster.name, _chosen(plans, before.failed)
    if not (asked.json and yes):
        _announce(plans)
    if not yes:
        confirm(name)
    start, is_interrupted = Start(chosen, name, secrets.token_hex(8)), False
    try:
        asked.run(lambda drilling: drilling.start(start))
        results = _watch(asked, start.id)
    except KeyboardInterrupt:
        is_interrupted = True
        err.print("aborting; another Ctrl-C stops watching, and the cluster heals by itself")
        asked.run(lambda drilling: drilling.abort_own(start.id))
        results = _watch(asked, start.id)
    if not results and not is_interrupted:
        raise DrillUnseen("the request has ended without a result: somebody may have aborted it")
    apply = {each.kind for each in plans if not each.not_applicable}
    passed = bool(apply) and apply <= {e.kind for e in results if e.verdict is Verdict.PASSED}
    _conclude(asked, plans, results, passed=passed)
    if is_interrupted or not passed:
        raise typer.Exit(_INTERRUPTED if is_interrupted else 1)


def _chosen(plans: Sequence[Plan], failed: Sequence[Kind]) -> tuple[Kind, ...]:
    """Return the kinds to ask for.  Raises RequestRefused if there is none.

    A failed kind that no longer applies is among them, so that the cluster forgets its failure.
    """
    chosen = tuple(
        each.kind
        for each in plans
        if (each.kind in failed if each.not_applicable else not drill_report.lasting(each))
    )
    if chosen:
        return chosen
    for plan in plans:
        if lasting := drill_report.lasting(plan):
            head = f"nothing was started: the guard refuses the drill `{plan.kind}`:"
            text = "\n".join((head, *(each.what for each in lasting)))
            raise RequestRefused(text, hint=lasting[0].remedy)
    why = "; ".join(f"{each.kind}: {each.not_applicable}" for each in plans)
    raise RequestRefused(f"this cluster has no such drill. {why}", hint="flightmode drill")


def _announce(plans: Sequence[Plan]) -> None:
    for plan in plans:
        for line in drill_report.announcement(plan):
            err.print(line)
    if len(plans) > 1:
        err.print("Each drill waits for a whole cluster, and then finds its machine again.")
    err.print("Ctrl-C aborts. If this command dies, the cluster finishes by itself.")


def _watch(asked: _Asked, request: str) -> tuple[Result, ...]:
    began_s = time.monotonic()

    def tell(news: Drill | Result) -> None:
        if not asked.json:
            err.print(drill_report.progress(news, time.monotonic() - began_s))

    return asked.run(lambda drilling: drilling.watch(request, tell))


def _conclude(
    asked: _Asked, plans: Sequence[Plan], results: Sequence[Result], *, passed: bool
) -> None:
    skipped = {each.kind: each.not_applicable for each in plans if each.not_applicable}
    ran = {each.kind for each in results}
    not_run = [each.kind for each in plans if each.kind not in ran and each.kind not in skipped]
    refused = {each.kind: found[0].what for each in plans if (found := drill_report.lasting(each))}
    if asked.json:
        left_out = {"skipped": skipped, "refused": refused, "not_run": not_run}
        as_json({"passed": passed, "results": [*map(codec.to_data, results)], **left_out})
        return
    if results:
        out.print(drill_report.figures(results))
    for kind, why in skipped.items():
        out.print(f"{kind}: skipped: {why}")
    for kind, why in refused.items():
        out.print(f"{kind}: refused: {why}")
    for line in drill_report.remedies(results):
        out.print(line)
    if not_run:
        out.print(f"not run: {', '.join(not_run)}")
    if passed:
        out.print(f"{counted(len(plans) - len(skipped), 'drill')} passed", style="bold green")
