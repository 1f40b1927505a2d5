"""The duty `release-checks`: the leader's steward orders catch-ups and trials."""

import uuid
from collections.abc import Iterable
from dataclasses import dataclass, replace

import structlog

from flightmode.config import Config
from flightmode.health.reported_facts import DependenciesReport, DependencyState
from flightmode.model.app.release_watch import Suspicion
from flightmode.model.app.releases import ReleasesRecord
from flightmode.model.cluster.audit_log import AuditEntry
from flightmode.model.monitoring.status import Status
from flightmode.parts.app.deploy.rules.catch_up import advance_catch_up, name_running_release
from flightmode.parts.app.deploy.rules.orders import ClusterActivity, describe_order, may_have_trial, open_trial
from flightmode.parts.app.deploy.store.cluster_activity import read_cluster_activity
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.steward.duty import DutyContext
from flightmode.steward.hooks import AskNodes
from flightmode.store import codec
from flightmode.store.alert_requests import DEPENDENCIES_DUTY

_log = structlog.get_logger("steward.releases")


@dataclass(frozen=True, slots=True)
class ReleaseChecksDuty:
    """Orders a trial if a new release hurts customers, and a catch-up if a machine is behind.

    After an automatic rollback, it also counts the previous release's errors.
    """

    config: Config
    records: ReleaseRecords
    ask: AskNodes

    async def work(self, context: DutyContext) -> None:
        """Give at most one order.  Raises StoreError."""
        before = await self.records.read()
        answer = await self.ask("/status")
        if answer is None:
            return
        status = codec.from_data(Status, answer)
        with_minute = await self._count_minute(before.value, status, context)
        if with_minute != before.value:
            await self.records.replace(before, with_minute)
            return
        with_catch_up = _advance_catch_up(before.value, status, context)
        suspicion = await self._find_suspicion(before.value, status, context)
        if with_catch_up == before.value and suspicion is None:
            return

        activity, activity_unchanged = await read_cluster_activity(
            self.records.store, self.records.cluster, context.wall_s
        )
        if activity.has_drill or activity.has_major_upgrade or activity.has_command:
            return
        after = with_catch_up
        if suspicion and self._may_roll_back(activity):
            order_id = uuid.uuid4().hex
            after = open_trial(before.value, suspicion, order_id=order_id, by=context.me, wall_s=context.wall_s)
        if after == before.value:
            return

        order = after.order
        audit_entry = None if order is None else AuditEntry(order.by, describe_order(after), order.wall_s)
        if await self.records.replace(before, after, audit_entry, activity_unchanged) and order is not None:
            _log.info("gave an order", order=order.request.id, kind=order.request.kind, why=order.request.reason)

    async def _find_suspicion(self, record: ReleasesRecord, status: Status, context: DutyContext) -> Suspicion | None:
        # Only an entry counts what customers get.
        if not self.config.entry.domains or not may_have_trial(record, context.wall_s):
            return None
        # Imported here, because they are needed only after a deploy.
        from flightmode.model.web.entry_overview import PATH, EntryOverview
        from flightmode.parts.app.deploy.rules.suspicions import find_suspicion

        answer = await self.ask(PATH)
        if answer is None:
            return None
        overview = codec.from_data(EntryOverview, answer)
        return find_suspicion(record.watch, overview, status, context.wall_s, await _read_dependencies(context))

    async def _count_minute(self, record: ReleasesRecord, status: Status, context: DutyContext) -> ReleasesRecord:
        """Return the record with the entries' last minute added to the previous release's watch, if that is due."""
        if not self.config.entry.domains or record.return_watch is None:
            return record
        # Imported here, because they are needed only after a rollback.
        from flightmode.model.web.entry_overview import PATH, EntryOverview
        from flightmode.parts.app.deploy.rules.previous_release import count_minute, is_minute_due
        from flightmode.parts.app.deploy.rules.release_comparison import has_other_cause

        wall_s = context.wall_s
        if not is_minute_due(record, wall_s):
            return record
        if has_other_cause(status, wall_s, await _read_dependencies(context)):
            return replace(record, return_watch=replace(record.return_watch, counted_wall_s=wall_s))
        answer = await self.ask(PATH)
        if answer is None:
            return record
        overview = codec.from_data(EntryOverview, answer)
        return replace(record, return_watch=count_minute(record.return_watch, overview, wall_s))

    def _may_roll_back(self, activity: ClusterActivity) -> bool:
        from flightmode.parts.app.deploy.rules.release_comparison import is_rollback_automatic

        return is_rollback_automatic(self.config, is_flying=bool(activity.flying))


async def _read_dependencies(context: DutyContext) -> Iterable[DependencyState]:
    report = await context.reports.read_report(DependenciesReport, DEPENDENCIES_DUTY)
    return () if report is None else report.list_fresh(context.wall_s)


def _advance_catch_up(record: ReleasesRecord, status: Status, context: DutyContext) -> ReleasesRecord:
    releases = {
        machine.name: name_running_release(machine.release or "", [worker.state for worker in machine.workers])
        if machine.known
        else None
        for machine in status.app or ()
    }
    return advance_catch_up(record, releases, order_id=uuid.uuid4().hex, by=context.me, wall_s=context.wall_s)
