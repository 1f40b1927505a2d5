"""The drills' lines in `preflight`, and what a running drill forbids."""

import asyncio

from flightmode.config import Config
from flightmode.errors import FlightmodeError
from flightmode.health.preflight import PartReadiness
from flightmode.model.drills import drill
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.choose_best_status import fetch_or_none
from flightmode.operations.hooks import ReportHooks
from flightmode.parts.drills.operations.drill_client import is_fault_on_or_pending, refuse_during_drill
from flightmode.parts.drills.rules.preflight import DrillFacts, build_drill_readiness
from flightmode.parts.drills.store.preflight_facts import DRILL_PATHS, decode_drill_facts
from flightmode.store import codec


async def _fetch_facts(cluster: ClusterClient) -> DrillFacts | None:
    return decode_drill_facts(*await asyncio.gather(*(fetch_or_none(cluster, path) for path in DRILL_PATHS)))


async def _fetch_readiness(cluster: ClusterClient, config: Config) -> PartReadiness:
    return build_drill_readiness(await _fetch_facts(cluster), has_entry=bool(config.entry.domains))


async def _refuse_flight(cluster: ClusterClient) -> None:
    if (found := await _fetch_facts(cluster)) is not None:
        refuse_during_drill(found.drills)


async def _refuse_change(cluster: ClusterClient) -> None:
    try:
        answer = codec.from_data(drill.DrillsAnswer, (await cluster.get_best(drill.PATH)).body)
    except FlightmodeError:
        # No drill begins without etcd.
        return
    if is_fault_on_or_pending(answer):
        refuse_during_drill(answer.drills, "the command has stopped")


HOOKS = ReportHooks(fetch_readiness=_fetch_readiness, refuse_flight=_refuse_flight, refuse_change=_refuse_change)
