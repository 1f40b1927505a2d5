"""Judges a drill.  It passes only by what was seen."""

from collections.abc import Iterable

from flightmode.model.drill import Drill, Figures, Kind, Verdict
from flightmode.model.plural import counted
from flightmode.parts.drills.rules import evidence
from flightmode.parts.drills.rules.look import Look


def uncounted(drill: Drill, look: Look | None) -> tuple[str, ...]:
    """Return the writers that have not looked for their rows yet."""
    found = () if look is None else evidence.reports(drill, look)
    done = {each.proxy for each in found if each.rows_lost is not None}
    return tuple(name for name in drill.writers if name not in done)


def figures(drill: Drill, look: Look | None) -> Figures:
    """Add up the writers' reports.  No lost row is claimed unless every writer has counted."""
    whole_after_s = None
    if drill.whole_wall_s is not None and drill.fault_wall_s is not None:
        whole_after_s = round(max(drill.whole_wall_s - drill.fault_wall_s, 0.0), 1)
    if look is None or drill.fault_wall_s is None:
        return Figures(whole_after_s=whole_after_s)
    found = evidence.reports(drill, look)
    lost = _sum(each.rows_lost for each in found)
    return Figures(
        pause_s=evidence.pause_s(drill, look),
        writes=_sum(each.writes for each in found),
        errors=_sum(each.errors for each in found),
        rows_lost=None if not lost and uncounted(drill, look) else lost,
        web_requests=_sum(each.web_requests for each in found),
        web_failed=_sum(each.web_failed for each in found),
        whole_after_s=whole_after_s,
    )


def _sum(counts: Iterable[int | None]) -> int | None:
    known = [each for each in counts if each is not None]
    return sum(known) if known else None


def verdict(drill: Drill, look: Look | None) -> tuple[Verdict, str]:
    """Judge a drill whose fault was ordered.  Harm outweighs an abort and a missing report."""
    found = figures(drill, look)
    if found.rows_lost:
        return Verdict.FAILED, f"lost: {counted(found.rows_lost, 'acknowledged row')}"
    if drill.ending is Verdict.FAILED:
        return Verdict.FAILED, drill.why
    if look is not None and (over := evidence.over_limit(drill, look)):
        return Verdict.FAILED, over
    if drill.ending is not None:
        return drill.ending, drill.why
    if drill.plan.kind is Kind.ENTRY and drill.seen and not drill.is_bypassed:
        return Verdict.FAILED, f"customers were still sent to the dead entry on {drill.plan.target}"
    if why := _unproven(drill, look, found):
        return Verdict.UNKNOWN, why
    return Verdict.PASSED, f"{drill.seen}, no row was lost, and the cluster is healthy again"


def _unproven(drill: Drill, look: Look | None, found: Figures) -> str:
    if not drill.seen:
        return "no node saw the fault happen"
    if drill.whole_wall_s is None:
        return "no node saw the cluster healthy again"
    if missing := uncounted(drill, look):
        return f"the writer on {', '.join(missing)} did not count its rows"
    if not found.writes:
        return "no write was measured"
    if drill.plan.kind is Kind.ENTRY and not found.web_requests:
        return "no writer requested the website"
    return ""
