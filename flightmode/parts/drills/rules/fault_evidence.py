"""Reads from the cluster's state whether a drill's fault has happened, or something else has."""

from typing import Final

from flightmode.model.drills.drill import NEW_LEADER, DrillKind, DrillVerdict, RunningDrill, WriterReport
from flightmode.model.text.format_duration import humanize_duration
from flightmode.parts.drills.rules.cluster_snapshot import DrillSnapshot

_GONE_S: Final = 5.0
"""How long the target must be silent.  An election in etcd silences every node for less."""
_FAILED_S: Final = 10.0
"""How long another node must be silent to count as a second failure."""
_CLOCKS_S: Final = 10.0
"""For the start of the fault, and for the differences between the nodes' clocks."""
_WEB_S: Final = 20.0
"""How much longer than the writes the website may fail, while the application connects again."""


def find_fault_evidence(drill: RunningDrill, look: DrillSnapshot) -> str:
    """Return the evidence that the fault has happened, or nothing."""
    kind, target, state = drill.plan.kind, drill.plan.target, look.state
    if state is None:
        return ""
    if kind is DrillKind.ENTRY:
        is_down = any(each.name == target and each.state == "down" for each in look.entries)
        return f"the nodes could not get through the entry on {target}" if is_down else ""
    is_gone = target in _silent_nodes(look, _GONE_S) and look.node not in _silent_nodes(look, 0.0)
    if kind is DrillKind.WITNESS:
        return f"{target} was silent, and etcd went on" if is_gone else ""
    if kind is DrillKind.STANDBY:
        went_on = is_gone and target not in state.sync
        return f"{target} was silent, and {state.leader} went on without it" if went_on else ""
    took_over = state.term > drill.term and state.previous == target
    if took_over and not state.term_cause.is_planned and (is_gone or kind is DrillKind.PRIMARY):
        return f"{state.leader} took over from {target}"
    return ""


def is_killed_entry_bypassed(drill: RunningDrill, look: DrillSnapshot) -> bool:
    """Whether customers have been sent away from the entry that the drill has killed."""
    own = (each for each in look.entries if each.name == drill.plan.target)
    is_now = drill.plan.kind is DrillKind.ENTRY and any(each.is_bypassed for each in own)
    return drill.is_bypassed or is_now


def find_reason_to_abort(drill: RunningDrill, look: DrillSnapshot) -> tuple[DrillVerdict, str] | None:
    """Return why the drill must end now.  FAILED lets the alarms through at once."""
    plan, state = drill.plan, look.state
    assert plan.limit_s is not None and drill.fault_wall_s is not None
    if over := describe_excess_pause(drill, look):
        return DrillVerdict.FAILED, over
    if state is None:
        return None
    expected = drill.term + (plan.kind in NEW_LEADER)
    if state.term > drill.term and state.term_cause.is_planned:
        return DrillVerdict.ABORTED, "a switchover came between"
    if state.term > expected:
        return DrillVerdict.FAILED, f"the leader changed unexpectedly: {state.reason}"
    own = "" if plan.kind is DrillKind.ENTRY else plan.target
    silent = [name for name in _silent_nodes(look, _FAILED_S) if name != own]
    if silent and look.node not in _silent_nodes(look, 0.0):
        return DrillVerdict.FAILED, f"a second failure: {silent[0]} is silent"
    for entry in look.entries:
        if entry.name != plan.target and entry.state == "down":
            return DrillVerdict.FAILED, f"a second failure: the web entry on {entry.name} is down"
    is_late = look.wall_s > drill.fault_wall_s + plan.limit_s + _CLOCKS_S
    if is_late and look.writes is None:
        return DrillVerdict.FAILED, "no node accepts writes"
    if state.pause is not None:
        return DrillVerdict.ABORTED, f"{state.pause.asked_by} paused the failovers"
    return (DrillVerdict.ABORTED, "a flight began") if look.flying else None


def writer_reports(drill: RunningDrill, look: DrillSnapshot) -> tuple[WriterReport, ...]:
    """Return the reports of the writers that were there before the fault."""
    return tuple(e for e in look.writers if e.drill == drill.id and e.proxy in drill.writers)


def longest_write_pause_s(drill: RunningDrill, look: DrillSnapshot) -> float | None:
    """Return the longest pause.  A proxy on the target counts too, because no fault stops it."""
    return max((each.pause_s for each in writer_reports(drill, look)), default=None)


def describe_excess_pause(drill: RunningDrill, look: DrillSnapshot) -> str:
    """Describe a pause that is longer than the limit, or return nothing."""
    longest_s, limit_s = longest_write_pause_s(drill, look), drill.plan.limit_s
    if longest_s is None or limit_s is None:
        return ""
    if longest_s > limit_s:
        return f"writes paused for longer than the limit of {humanize_duration(limit_s)}"
    if any(each.web_pause_s > limit_s + _WEB_S for each in writer_reports(drill, look)):
        return f"the website failed for longer than {humanize_duration(limit_s + _WEB_S)}"
    return ""


def _silent_nodes(look: DrillSnapshot, for_s: float) -> list[str]:
    return [e.name for e in look.nodes if not e.heard and (e.silent_s or 0.0) >= for_s]
