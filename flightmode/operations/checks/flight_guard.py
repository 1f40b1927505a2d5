"""Refuses risky commands during a flight or a drill, unless the operator overrides this."""

from pathlib import Path
from typing import Final

from flightmode.errors import ConfigError, FlightmodeError, RequestWrong, StoreUnknown
from flightmode.hooks import load_hooks
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.hooks import ReportHooks
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report

_SILENT: Final = "etcd, which stores the flight, does not answer"


async def require_no_flight(
    cluster_dir: ClusterDir,
    *,
    during_flight: bool,
    is_new: bool = False,
    tls: Path | None = None,
    during_drill: bool = False,
) -> None:
    """Raise RequestWrong if the owner is flying, or if that can't be checked.

    A failed check is ignored if no people are configured, or if there is no database yet that could
    be harmed (`is_new`).  Also raises DrillInTheWay: a restart beside a fault is a second failure.
    """
    if during_flight:
        return
    unknown = await _refuse_during_flight(cluster_dir, tls)
    if unknown and cluster_dir.config.people and not is_new:
        text = (
            "can't check whether the owner is flying. To repair the "
            f"cluster anyway, add --during-flight. Cause: {unknown.message}"
        )
        raise RequestWrong(text, hint=unknown.hint_text, changed_nothing=True)
    if not unknown and not during_drill:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None)) as cluster:
            for part in load_hooks(ReportHooks, cluster_dir.config):
                await part.refuse_change(cluster)


async def refuse_known_flight(cluster_dir: ClusterDir, *, during_flight: bool, report: Report) -> None:
    """Raise RequestWrong if the owner is flying.  In an emergency, a failed check only warns."""
    if during_flight:
        return
    try:
        unknown = await _refuse_during_flight(cluster_dir, None)
    except ConfigError as failure:
        unknown = failure
    if unknown and cluster_dir.config.people:
        report(Caution(f"Skipping the check whether the owner is flying. Cause: {unknown.message}"))


async def _refuse_during_flight(cluster_dir: ClusterDir, tls: Path | None) -> FlightmodeError | None:
    """Raise RequestWrong if the owner is flying.  Return why that is unknown, if it is."""
    async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None)) as cluster:
        try:
            best = await cluster.get_best("/alerts", lambda each: not each.body.get("flight_known"))
        except FlightmodeError as failure:
            return failure
    flight = best.body["flight"]
    if flight is not None and flight["landed_wall_s"] is None:
        text = (
            f"{flight['by']} is flying, so nobody could help if this goes wrong: wait for the "
            "landing, or add --during-flight"
        )
        raise RequestWrong(text, hint="flightmode land")
    return None if best.body.get("flight_known") else StoreUnknown(_SILENT, hint="flightmode status")
