"""What `status` says about a major upgrade, and which trouble it explains.  Pure.

A hold that keeps its deadline raises no alarm.  The silence ends by the clock, so it also ends on
a node that has lost etcd, and knows only an old record.
"""

from dataclasses import replace
from typing import Final, assert_never

from flightmode.health import finding_codes as lacks
from flightmode.health.write_pause_findings import OF_A_PAUSE, REPORTED_S
from flightmode.model.monitoring.status import Status
from flightmode.model.postgres.major_upgrade import HOLDING, STANDBY_STARTS_S, MajorUpgradeRecord, UpgradePhase
from flightmode.model.traffic.customer_verdict import CustomerVerdict

_EXPLAINED: Final = OF_A_PAUSE | {lacks.StandbyAstray.code, lacks.StandbyBusy.code}
_FAILURE_IS_TOLD_S: Final = 900.0


def describe_upgrade_phase(upgrade: MajorUpgradeRecord) -> str:
    """Say how far the upgrade has come."""
    new, old = f"PostgreSQL {upgrade.new_major}", f"PostgreSQL {upgrade.old_major}"
    waits = f"clients wait for the upgrade to {new}"
    match upgrade.phase:
        case UpgradePhase.PREPARING:
            said = f"the upgrade to {new} is being checked; clients are served"
        case UpgradePhase.STOPPING:
            said = f"{waits}: {upgrade.primary} stops {old}"
        case UpgradePhase.UPGRADING:
            said = f"{waits}: {upgrade.primary} runs pg_upgrade"
        case UpgradePhase.COPYING:
            said = f"{waits}: {upgrade.standby} builds its new directory"
        case UpgradePhase.RETURNING:
            said = f"the upgrade to {new} was aborted, and {upgrade.standby} brings {old} back"
        case UpgradePhase.STARTING:
            said = f"{waits}: the new version is starting"
        case UpgradePhase.FINISHING:
            said = f"{new} serves clients; extensions and statistics are being updated"
        case UpgradePhase.DONE:
            said = f"the upgrade to {new} is complete"
        case UpgradePhase.FAILED:
            said = f"the upgrade to {new} failed, and the cluster keeps {upgrade.failure_outcome_text}"
        case never:
            assert_never(never)
    return said


def is_planned_wait(upgrade: MajorUpgradeRecord, wall_s: float) -> bool:
    """Whether clients wait as planned, or the proxies' reports may still show that wait."""
    if upgrade.released_wall_s is not None:
        return wall_s <= upgrade.released_wall_s + REPORTED_S
    if upgrade.swapped_wall_s is not None:
        return wall_s <= upgrade.swapped_wall_s + STANDBY_STARTS_S
    holds = upgrade.phase in HOLDING and upgrade.phase is not UpgradePhase.RETURNING
    return holds and wall_s <= upgrade.deadline_wall_s


def has_just_failed(upgrade: MajorUpgradeRecord, wall_s: float) -> bool:
    """Whether it failed lately, after clients had to wait.  A failed check hurts nobody."""
    if upgrade.phase is not UpgradePhase.FAILED or upgrade.held_wall_s is None:
        return False
    return wall_s <= (upgrade.ended_wall_s or 0.0) + _FAILURE_IS_TOLD_S


def hide_upgrade_findings(status: Status) -> Status:
    """Return the status without the findings that the planned wait explains."""
    upgrade = status.major_upgrade
    if upgrade is None or not upgrade.planned_wait:
        return status
    left = tuple(each for each in status.findings if each.code not in _EXPLAINED)
    calm = CustomerVerdict.parse(status.customers).hurts_customers and not any(each.hurts for each in left)
    return replace(status, findings=left, customers=CustomerVerdict.UNKNOWN if calm else status.customers)
