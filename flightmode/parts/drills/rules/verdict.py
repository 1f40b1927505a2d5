"""Judges a drill.  It passes only by what was seen."""

from collections.abc import Iterable

from flightmode.model.drills.drill import DrillKind, DrillMeasurements, DrillVerdict, RunningDrill
from flightmode.model.text.plural import format_count
from flightmode.parts.drills.rules import fault_evidence
from flightmode.parts.drills.rules.cluster_snapshot import DrillSnapshot


def list_uncounted_writers(drill: RunningDrill, look: DrillSnapshot | None) -> tuple[str, ...]:
    """Return the writers that have not looked for their rows yet."""
    found = () if look is None else fault_evidence.writer_reports(drill, look)
    done = {each.proxy for each in found if each.rows_lost is not None}
    return tuple(name for name in drill.writers if name not in done)


def sum_writer_reports(drill: RunningDrill, look: DrillSnapshot | None) -> DrillMeasurements:
    """Add up the writers' reports.  No lost row is claimed unless every writer has counted."""
    whole_after_s = None
    if drill.whole_wall_s is not None and drill.fault_wall_s is not None:
        whole_after_s = round(max(drill.whole_wall_s - drill.fault_wall_s, 0.0), 1)
    if look is None or drill.fault_wall_s is None:
        return DrillMeasurements(whole_after_s=whole_after_s)
    found = fault_evidence.writer_reports(drill, look)
    lost = _sum_known(each.rows_lost for each in found)
    return DrillMeasurements(
        pause_s=fault_evidence.longest_write_pause_s(drill, look),
        writes=_sum_known(each.writes for each in found),
        errors=_sum_known(each.errors for each in found),
        rows_lost=None if not lost and list_uncounted_writers(drill, look) else lost,
        web_requests=_sum_known(each.web_requests for each in found),
        web_failed=_sum_known(each.web_failed for each in found),
        whole_after_s=whole_after_s,
    )


def _sum_known(counts: Iterable[int | None]) -> int | None:
    known = [each for each in counts if each is not None]
    return sum(known) if known else None


def judge_drill(drill: RunningDrill, look: DrillSnapshot | None) -> tuple[DrillVerdict, str]:
    """Judge a drill whose fault was ordered.  Harm outweighs an abort and a missing report."""
    found = sum_writer_reports(drill, look)
    if found.rows_lost:
        return DrillVerdict.FAILED, f"lost: {format_count(found.rows_lost, 'acknowledged row')}"
    if drill.ending is DrillVerdict.FAILED:
        return DrillVerdict.FAILED, drill.why
    if look is not None and (over := fault_evidence.describe_excess_pause(drill, look)):
        return DrillVerdict.FAILED, over
    if drill.ending is not None:
        return drill.ending, drill.why
    if drill.plan.kind is DrillKind.ENTRY and drill.seen and not drill.is_bypassed:
        return (DrillVerdict.FAILED, f"customers were still sent to the dead entry on {drill.plan.target}")
    if why := _describe_missing_proof(drill, look, found):
        return DrillVerdict.UNKNOWN, why
    return DrillVerdict.PASSED, f"{drill.seen}, no row was lost, and the cluster is healthy again"


def _describe_missing_proof(drill: RunningDrill, look: DrillSnapshot | None, found: DrillMeasurements) -> str:
    if not drill.seen:
        return "no node saw the fault happen"
    if drill.whole_wall_s is None:
        return "no node saw the cluster healthy again"
    if missing := list_uncounted_writers(drill, look):
        return f"the writer on {', '.join(missing)} did not count its rows"
    if not found.writes:
        return "no write was measured"
    if drill.plan.kind is DrillKind.ENTRY and not found.web_requests:
        return "no writer requested the website"
    return ""
