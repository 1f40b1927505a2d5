"""Shows drills: the announcement, each step, the figures, and the last result of each kind."""

from collections.abc import Iterator, Sequence
from typing import Final

from rich.table import Table
from rich.text import Text

from flightmode.cli.output import format_time
from flightmode.cli.terminal import HangingText
from flightmode.errors import DrillProvedNothing, DrillWentWrong
from flightmode.model.drills.drill import (
    WITH_FAULT,
    DrillKind,
    DrillPhase,
    DrillPlan,
    DrillRefusal,
    DrillResultHistory,
    DrillResultRecord,
    DrillsAnswer,
    DrillVerdict,
    RunningDrill,
)
from flightmode.model.text.format_duration import humanize_duration

_STYLES: Final = {DrillVerdict.PASSED: "green", DrillVerdict.FAILED: "bold red", DrillVerdict.NOT_APPLICABLE: ""}
_STEPS: Final = {
    DrillPhase.GUARD: "the guard checks the cluster",
    DrillPhase.READY: "the writers start",
    DrillPhase.FAULT: "the fault is active",
    DrillPhase.BACK: "the cluster recovers",
    DrillPhase.COUNT: "the writers look for each acknowledged row",
}
_LABEL: Final = 13


def render_announcement(plan: DrillPlan) -> Iterator[HangingText]:
    """Say what a drill will do, or why it will not run."""
    if plan.not_applicable:
        yield HangingText(Text(f"drill {plan.kind} is skipped: {plan.not_applicable}"), 2)
        return
    yield HangingText(Text(f"drill {plan.kind}", style="bold"))
    what = "writes may pause for" if plan.kind in WITH_FAULT else "it may take"
    lines = [
        ("machine", plan.target),
        ("fault" if plan.kind in WITH_FAULT else "what", plan.fault),
        ("expect", plan.expected),
        ("limit", "" if plan.limit_s is None else f"{what} {_format_seconds(plan.limit_s)}"),
        ("way back", plan.way_back),
    ]
    for each in plan.refusals:
        if each.wait_s is None:
            lines += [("left out", each.what), ("type", each.remedy)]
        else:
            lines.append(("waits", f"{each.what} (about {humanize_duration(each.wait_s)})"))
    for label, text in lines:
        if text:
            yield HangingText(Text.assemble((f"  {label}".ljust(_LABEL), "dim"), text), _LABEL)


def list_lasting_obstacles(plan: DrillPlan) -> list[DrillRefusal]:
    """Return the guard's reasons that no known wait ends."""
    return [each for each in plan.refusals if each.wait_s is None and not plan.not_applicable]


def render_progress(news: RunningDrill | DrillResultRecord, passed_s: float) -> HangingText:
    """Describe one step of a running drill, or its end."""
    kind = news.kind if isinstance(news, DrillResultRecord) else news.plan.kind
    line = Text.assemble((f"{passed_s:5.0f} s  {kind:<8}  ", "dim"))
    hang = len(line)
    if isinstance(news, RunningDrill):
        return HangingText(line.append(describe_current_step(news)), hang)
    return HangingText(line.append_text(_render_verdict(news)).append(f": {news.reason}"), hang)


def describe_current_step(running: RunningDrill) -> str:
    """Say what a running drill does now."""
    plan, step = running.plan, _STEPS[running.phase]
    if running.phase is DrillPhase.FAULT:
        step = f"{step} at {plan.target}" if plan.kind in WITH_FAULT else "it runs"
    ending = "" if running.ending is None else f"{running.ending}; "
    detail = running.why or (running.seen if running.phase in (DrillPhase.FAULT, DrillPhase.BACK) else "")
    return f"{ending}{step}: {detail}" if detail else f"{ending}{step}"


def build_results_table(results: Sequence[DrillResultRecord]) -> Table:
    """Build the table of figures.  A dash means that nothing was measured."""
    has_web = any(each.figures.web_requests is not None for each in results)
    titles = ["pause", "limit", "writes", "errors", "rows lost", "web failed", "took"]
    table = Table(box=None, pad_edge=False, header_style="dim", padding=(0, 1))
    table.add_column("drill")
    table.add_column("result")
    for title in titles:
        if has_web or title != "web failed":
            table.add_column(title, justify="right")
    for each in results:
        got = each.figures
        counts = ["-" if n is None else str(n) for n in (got.writes, got.errors, got.rows_lost)]
        if got.rows_lost is None and got.writes:
            counts[-1] = "unknown"
        if has_web:
            counts.append(f"{got.web_failed}/{got.web_requests}" if got.web_requests else "-")
        pause = "-" if got.pause_s is None else f"{got.pause_s:.2f} s"
        took = _format_seconds(got.whole_after_s)
        table.add_row(each.kind, _render_verdict(each), pause, _format_seconds(each.limit_s), *counts, took)
    return table


def render_remedies(results: Sequence[DrillResultRecord]) -> Iterator[HangingText]:
    """Say why each drill that did not pass ended as it did, and what to type."""
    for each in results:
        if each.verdict is DrillVerdict.PASSED:
            continue
        yield HangingText(Text.assemble(f"{each.kind}: ", _render_verdict(each), f": {each.reason}"), 2)
        code = {DrillVerdict.FAILED: DrillWentWrong.code, DrillVerdict.UNKNOWN: DrillProvedNothing.code}.get(
            each.verdict
        )
        typed = [f"flightmode explain {code}"] if code else [one.remedy for one in each.refusals]
        yield from (HangingText(Text(f"  type: {one}")) for one in dict.fromkeys(typed))


def render_overview(answer: DrillsAnswer, history: DrillResultHistory) -> Iterator[Table | HangingText]:
    """Show the running drill, the last result of each kind, and the schedule."""
    request, running = answer.drills.request, answer.drills.running
    if running is not None:
        since = humanize_duration(max(answer.wall_s - running.began_wall_s, 0))
        text = f"drill {running.plan.kind} has run for {since}: {describe_current_step(running)}"
        yield HangingText(Text(text, style="bold"), 2)
    if request is not None and request.kinds:
        yield HangingText(Text(f"waiting: {', '.join(request.kinds)}; asked by {request.asked_by}"))
    is_open = running is not None or request is not None
    yield HangingText(Text("to end it: flightmode drill --abort" if is_open else "no drill is running"))
    last = last_results(answer, history)
    table = Table("drill", "last result", "when", "", box=None, pad_edge=False, header_style="dim")
    for kind in DrillKind:
        if (found := last.get(kind)) is None:
            table.add_row(kind, Text("never run", style="dim"))
        else:
            ago = f"{humanize_duration(max(answer.wall_s - found.ended_wall_s, 0))} ago"
            table.add_row(kind, _render_verdict(found), ago, Text(found.reason))
    for column in table.columns[:3]:
        column.no_wrap = True
    yield table
    if answer.schedule_stopped:
        yield HangingText(Text(f"the schedule is stopped: {answer.schedule_stopped}"), 2)
    elif answer.next_wall_s is not None:
        yield HangingText(Text(f"the schedule runs next at {format_time(answer.next_wall_s)}"))


def last_results(answer: DrillsAnswer, history: DrillResultHistory) -> dict[DrillKind, DrillResultRecord]:
    """Return the newest result of each kind."""
    found = sorted((*history.results, *answer.drills.recent), key=lambda each: each.ended_wall_s)
    return {each.kind: each for each in found}


def _render_verdict(result: DrillResultRecord) -> Text:
    return Text(result.verdict, style=_STYLES.get(result.verdict, "yellow"))


def _format_seconds(time_s: float | None) -> str:
    if time_s is None:
        return "-"
    return f"{round(time_s, 1):g} s" if time_s < 120 else f"{time_s / 60:.0f} min"
