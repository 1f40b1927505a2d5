"""The line of `preflight` that says whether a node's key could destroy the backups.  Pure."""

from collections.abc import Mapping
from typing import Any

from flightmode.model.protection import Destroyable, describe_verdict
from flightmode.preflight.flight import Check


def check_theft(backups: Mapping[str, Any] | None) -> tuple[Check, ...]:
    """Return the line for an answer of GET /backups.  Without a backup there is none.

    It only advises: an unprotected storage is no worse during a flight than on any other day.
    """
    if backups is None or backups["newest_wall_s"] is None:
        return ()
    answer = next((x for x in Destroyable if x == backups.get("destroyable")), Destroyable.UNKNOWN)
    reason = backups.get("destroyable_reason", "the cluster runs an older release")
    remedy = "" if answer is Destroyable.NO else "flightmode explain protect-the-backups"
    return (Check("theft", True, describe_verdict(answer, reason), remedy, advice=bool(remedy)),)
