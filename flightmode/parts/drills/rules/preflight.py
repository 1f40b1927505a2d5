"""The lines of `preflight` about drills.  Only a running or a failed drill is a NO-GO.  Pure."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

from flightmode.health.finding import Finding, advise, confirm, doubt
from flightmode.health.preflight import PartReadiness, show_findings
from flightmode.model.drills.drill import (
    DrillKind,
    DrillResultHistory,
    DrillResultRecord,
    DrillsRecord,
    DrillVerdict,
    DrillWindow,
)
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.time_units import DAY_S
from flightmode.parts.drills.rules.alert_suppression import is_drilled_failover

OLD_S: Final = 90 * DAY_S
_DECIDING: Final = (DrillVerdict.PASSED, DrillVerdict.FAILED, DrillVerdict.NOT_APPLICABLE)
"""An aborted or refused drill does not make up for a failed one."""


@dataclass(frozen=True, slots=True)
class DrillFacts:
    """What the nodes say about drills."""

    drills: DrillsRecord
    history: DrillResultHistory

    @property
    def results(self) -> list[DrillResultRecord]:
        """Each known result once, oldest first."""
        found = {each.id: each for each in (*self.history.results, *self.drills.recent)}
        return sorted(found.values(), key=lambda each: each.ended_wall_s)

    @property
    def windows(self) -> tuple[DrillWindow, ...]:
        return (*self.history.windows, *self.drills.windows)


def build_drill_readiness(facts: DrillFacts | None, *, has_entry: bool) -> PartReadiness:
    """Return the drills' share of the checks, and of the weekly report."""
    request = None if facts is None else facts.drills.request
    return PartReadiness(
        check_practice=lambda flight: show_findings(drills=run_drill_checks(facts, flight.wall_s, has_entry=has_entry)),
        caused_failover=partial(is_drilled_failover, () if facts is None else facts.windows),
        is_disturbing=lambda wall_s: request is not None and wall_s < request.expires_wall_s,
        events=None if facts is None else [(each.ended_wall_s, _describe_drill(each)) for each in facts.results],
    )


def _describe_drill(result: DrillResultRecord) -> str:
    pause_s = result.figures.pause_s
    pause = "" if pause_s is None else f", with a pause of {pause_s:.1f} s"
    return f"`{result.kind}` {result.verdict}{pause}"


def run_drill_checks(facts: DrillFacts | None, wall_s: float, *, has_entry: bool) -> Iterator[Finding]:
    """Yield the age of each kind.  `facts` is None if no node could tell."""
    if facts is None:
        yield advise("it is unknown when drills ran: no node could say")
        return
    running = facts.drills.running
    if running is not None or facts.drills.request is not None:
        what = "a drill" if running is None else f"the drill `{running.plan.kind}`"
        yield doubt(f"{what} is running", "flightmode drill")
    last = {each.kind: each for each in facts.results if each.verdict in _DECIDING}
    kinds = [each for each in DrillKind if has_entry or each is not DrillKind.ENTRY]
    for kind in kinds:
        if kind in last and last[kind].verdict is not DrillVerdict.NOT_APPLICABLE:
            yield _check_last_result(last[kind], wall_s)
    if never := [each for each in kinds if each not in last]:
        remedy = _drill_command(never[0]) if len(never) == 1 else "flightmode drill --all"
        yield advise(f"never passed: {', '.join(never)}", remedy)


def _check_last_result(result: DrillResultRecord, wall_s: float) -> Finding:
    age_s = max(wall_s - result.ended_wall_s, 0.0)
    text = f"`{result.kind}` {result.verdict} {humanize_duration(age_s)} ago"
    if result.verdict is DrillVerdict.FAILED:
        return doubt(f"{text}: {result.reason}", "flightmode explain FM687")
    return advise(text, _drill_command(result.kind)) if age_s > OLD_S else confirm(text)


def _drill_command(kind: DrillKind) -> str:
    return f"flightmode drill {kind}{' --help' if kind is DrillKind.DISASTER else ''}"
