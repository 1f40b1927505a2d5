"""The line of `preflight` that says whether a node's key could destroy the backups.  Pure."""

from collections.abc import Mapping
from typing import Any

from flightmode.health.preflight import FlightCheck
from flightmode.model.deletion_protection_report import BackupsDestroyable, describe_verdict


def check_stolen_key_risk(backups: Mapping[str, Any] | None) -> tuple[FlightCheck, ...]:
    """Return the line for an answer of GET /backups.  Without a backup there is none.

    It only advises: an unprotected storage is no worse during a flight than on any other day.
    """
    if backups is None or backups["newest_wall_s"] is None:
        return ()
    answer = next((x for x in BackupsDestroyable if x == backups.get("destroyable")), BackupsDestroyable.UNKNOWN)
    reason = backups.get("destroyable_reason", "the cluster runs an older release")
    remedy = "" if answer is BackupsDestroyable.NO else "flightmode explain protect-the-backups"
    return (FlightCheck("theft", True, describe_verdict(answer, reason), remedy, advice=bool(remedy)),)
