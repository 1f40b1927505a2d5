"""The steward's duties for drills, their alerts, and their lines in the weekly report."""

import asyncio
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path

from flightmode.agent.clock import SystemClock
from flightmode.alerts.status_client import ApiStatusClient
from flightmode.config import Config, locations_of
from flightmode.config.derived.derived_values import api_url
from flightmode.health.finding import Finding
from flightmode.health.preflight import PartReadiness
from flightmode.health.preflight_facts import FlightExpectations
from flightmode.model.cluster.member import NodeKind
from flightmode.model.drills.drill import DRILL_DUTY, DrillsRecord
from flightmode.model.drills.drill_database_name import TABLE_DUTY
from flightmode.model.monitoring.status import Status
from flightmode.parts.drills.fault.runner_client import local_fault_client
from flightmode.parts.drills.read_schedule import read_drill_schedule
from flightmode.parts.drills.rules.alert_suppression import drop_drill_findings, is_drilled_failover
from flightmode.parts.drills.rules.alerts import check_drills
from flightmode.parts.drills.rules.preflight import build_drill_readiness
from flightmode.parts.drills.steward.create_table_duty import DrillTableDuty
from flightmode.parts.drills.steward.duty import DrillDuty
from flightmode.parts.drills.steward.local_drill_record import DrillCopy
from flightmode.parts.drills.store.preflight_facts import DRILL_PATHS, decode_drill_facts
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.postgres.settings import APPLICATION
from flightmode.process.symlink_safe_path import GuardedPath
from flightmode.steward.duty import Duty, DutyPlacement, DutyReports
from flightmode.steward.hooks import AlertSource, AskNodes, StewardHooks, StewardSetup
from flightmode.steward.loop import StewardClocks
from flightmode.store.port import Store


def _build_drill_duty(config: Config, node: str, store: Store) -> Duty:
    """Build the duty.  It asks only this node's API, because the other stewards ask theirs."""
    tls, clock = fast_client_context(locations_of(config, node).tls_dir), SystemClock()
    client = ApiStatusClient(node, {node: api_url(config, node)}, tls)
    records, clocks = (DrillRecords(store, config.cluster.name), StewardClocks(clock.now_s, clock.wall_s))
    keep = DrillCopy(GuardedPath(locations_of(config, node).state_dir, "steward")).save
    conductor = partial(DrillDuty, node, records, client.ask, local_fault_client(), clocks, before_fault=keep)
    if config.nodes[node].kind is NodeKind.WITNESS:
        return conductor(is_witness=True).duty()
    schedule = read_drill_schedule(config)
    if schedule is None:
        return conductor().duty()
    from flightmode.parts.drills.rules.schedule import find_due_request

    return conductor(partial(find_due_request, schedule)).duty()


def _build_duties(setup: StewardSetup) -> Iterator[Duty]:
    async def create_table() -> None:
        # Imported here, because only a drill needs this module.
        from flightmode.parts.drills.postgres.probe_writes_table import create_drill_table

        await create_drill_table(setup.postgres_config(), APPLICATION)

    if setup.has_database:
        yield Duty(TABLE_DUTY, DutyPlacement.LEADER, 4.0, DrillTableDuty(create_table).work)
    yield _build_drill_duty(setup.config, setup.node, setup.store)


class DrillAlertSource(AlertSource):
    """With `room`, it also knows the drill that has cut this node off from etcd."""

    def __init__(self, room: Path | None = None) -> None:
        self._copy, self._read = None if room is None else DrillCopy(room), DrillsRecord()

    async def remember_plans(self, reports: DutyReports) -> None:
        self._read = await reports.read_report(DrillsRecord, DRILL_DUTY) or DrillsRecord()

    async def read_findings(self, reports: DutyReports, wall_s: float) -> Iterable[Finding]:
        return check_drills(self._read, wall_s)

    def drop_planned_findings(self, status: Status, wall_s: float) -> Status:
        return drop_drill_findings(status, self._newest_record(), wall_s)

    def caused_failover(self, previous: str | None, term: int, wall_s: float) -> bool:
        return is_drilled_failover(self._newest_record().windows, previous, term, wall_s)

    def _newest_record(self) -> DrillsRecord:
        return self._read if self._copy is None else self._copy.choose_newer(self._read)


async def _read_readiness(ask: AskNodes, expected: FlightExpectations) -> PartReadiness:
    facts = decode_drill_facts(*await asyncio.gather(*map(ask, DRILL_PATHS)))
    return build_drill_readiness(facts, has_entry=expected.has_entry)


HOOKS = StewardHooks(
    _build_duties, build_alert_sources=lambda _, room: [DrillAlertSource(room)], read_readiness=_read_readiness
)
