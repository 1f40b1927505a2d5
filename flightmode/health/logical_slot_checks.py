"""Turns the leader's report on logical slots into a finding."""

from flightmode.errors.node_reports import SlotsLost
from flightmode.health.finding import Finding, warn
from flightmode.model.postgres.logical_slots import SlotsReport


def check_logical_slots(report: SlotsReport | None) -> tuple[Finding, ...]:
    """Report the slots that the new primary lacks.  Their consumers can't continue."""
    if report is None or not report.lost:
        return ()
    customers = "Your customers may see old data in systems that copy from this database."
    cause = (
        f"The new primary lacks these logical replication slots: {', '.join(report.lost)}. "
        "Create each again, and let its consumer copy its tables again."
    )
    return (warn(SlotsLost, cause, customers=customers),)
