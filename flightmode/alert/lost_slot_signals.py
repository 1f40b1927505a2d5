"""Turns the leader's report on logical slots into a signal."""

from flightmode.alert.signal import AlertLevel, AlertSignal
from flightmode.errors.node_reports import SlotsLost
from flightmode.model.logical_slots import SlotsReport


def lost_slot_signals(report: SlotsReport | None) -> tuple[AlertSignal, ...]:
    """Signal the slots that the new primary lacks.  Their consumers can't continue."""
    if report is None or not report.lost:
        return ()
    customers = "Your customers may see old data in systems that copy from this database."
    cause = (
        f"The new primary lacks these logical replication slots: {', '.join(report.lost)}. "
        "Create each again, and let its consumer copy its tables again."
    )
    return (AlertSignal(SlotsLost.code, "", AlertLevel.WARNING, customers, cause, SlotsLost.hint),)
