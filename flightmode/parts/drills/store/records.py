"""Reads and writes the records of drills."""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, replace

from flightmode.model.backups.backup_archive import REHEARSAL_DUTY, RehearsalRequest
from flightmode.model.cluster.audit_log import AuditEntry
from flightmode.model.drills.drill import (
    DRILL_DUTY,
    DrillKind,
    DrillRequest,
    DrillResultHistory,
    DrillsRecord,
    EntryFault,
    RunningDrill,
    WriterReport,
)
from flightmode.parts.drills.rules.result_retention import add_to_history
from flightmode.parts.drills.rules.state_machine import LATE_S, DrillStep, is_fault_wanted
from flightmode.store import codec, keys
from flightmode.store.alert_requests import TEST_REQUEST, ReachTest
from flightmode.store.audit_log import read_audit_log
from flightmode.store.port import Compare, Delete, Put, Store, StoredRecord


@dataclass(frozen=True, slots=True)
class DrillRecords:
    """The drills' part of the store.  Every method raises StoreError."""

    store: Store
    cluster: str

    async def read(self) -> StoredRecord[DrillsRecord]:
        """Read the record that decides.  An unreadable one raises, so that nobody overwrites it."""
        return await self._read_record(DrillsRecord, keys.duty_report(self.cluster, DRILL_DUTY))

    async def read_history(self) -> DrillResultHistory:
        return (await self._read_stored_history()).value

    async def read_writer_reports(self, drill: str) -> tuple[WriterReport, ...]:
        """Return the writers' reports about that drill."""
        taken = await self.store.read(keys.drill_writers_prefix(self.cluster))
        found = (codec.load_from_snapshot(WriterReport, taken, key) for key in sorted(taken.entries))
        return tuple(each for each in found if each is not None and each.drill == drill)

    async def store_writer_report(self, report: WriterReport) -> bool:
        """Keep a report, unless a later one is there.  False: another process writes for it.

        A restarted proxy has forgotten its rows, so it must not count them.
        """
        name = hashlib.sha256(report.proxy.encode()).hexdigest()[:16]
        before = await self._read_record(WriterReport, keys.drill_writers_prefix(self.cluster) + name)
        last = before.value
        if last.drill == report.drill:
            if last.process != report.process:
                return False
            is_older = report.writes < last.writes or report.pause_s < last.pause_s
            if last.rows_lost is not None or (is_older and report.rows_lost is None):
                return True
        put = Put(before.key, codec.dump(report))
        await self.store.commit((Compare(before.key, before.revision),), (put,))
        return True

    async def _list_outdated_reports(self, drill: str) -> list[Delete]:
        """A proxy that is gone never overwrites its report of an earlier drill."""
        taken = await self.store.read(keys.drill_writers_prefix(self.cluster))
        found = {key: codec.load_from_snapshot(WriterReport, taken, key) for key in sorted(taken.entries)}
        # A transaction of etcd has at most 128 operations.
        return [Delete(key) for key, each in found.items() if each is None or each.drill != drill][:100]

    async def store_step(
        self, before: StoredRecord[DrillsRecord], step: DrillStep, entry: AuditEntry | None = None
    ) -> StoredRecord[DrillsRecord] | None:
        """Store a step with all that belongs to it, or return None if the record has changed."""
        compares = [Compare(before.key, before.revision)]
        puts: list[Put | Delete] = [
            Put(before.key, codec.dump(step.drills)),
            *self._build_order_puts(before.value, step),
        ]
        puts += self._build_request_puts(before.value, step.drills)
        if step.result is not None:
            past = await self._read_stored_history()
            compares.append(Compare(past.key, past.revision))
            puts.append(Put(past.key, codec.dump(add_to_history(past.value, step.result))))
            if step.drills.running is None:
                puts += await self._list_outdated_reports(step.result.id)
        if entry is not None:
            log = await read_audit_log(self.store, self.cluster)
            compares.append(log.unchanged)
            puts.append(log.build_put(log.deeds.add_missing_entries((entry,))))
        done = await self.store.commit(tuple(compares), tuple(puts))
        return StoredRecord(before.key, step.drills, done.revision) if done.succeeded else None

    async def has_signed_request(self, drill: RunningDrill, wall_s: float) -> bool:
        """Whether the last signed request asks for this drill.

        The record that decides has no signature, because the witness writes it in its own drill.
        """
        key = keys.duty_request(self.cluster, DRILL_DUTY)
        asked, kind = (codec.load_from_snapshot(DrillRequest, await self.store.read(key), key), drill.plan.kind)
        if asked is None or wall_s > asked.expires_wall_s + LATE_S:
            return False
        return kind in asked.kinds and drill.id == f"{asked.id}-{kind}"

    def _build_request_puts(self, before: DrillsRecord, after: DrillsRecord) -> Sequence[Put]:
        """Return the write of a new request with all its kinds, which the store signs."""
        asked, first = after.request, after.running
        if asked is None or first is None or (before.request and before.request.id == asked.id):
            return ()
        whole = replace(asked, kinds=(first.plan.kind, *asked.kinds))
        return (Put(keys.duty_request(self.cluster, DRILL_DUTY), codec.dump(whole)),)

    def _build_order_puts(self, before: DrillsRecord, step: DrillStep) -> Sequence[Put]:
        """Return the requests to those who do a drill's work."""
        drill = step.drills.running if step.begins else before.running
        if drill is None or drill.fault_wall_s is None or before.request is None:
            return ()
        kind, is_wanted = drill.plan.kind, is_fault_wanted(step.drills)
        if kind is DrillKind.ENTRY and is_wanted is not is_fault_wanted(before):
            plan, key = drill.plan, keys.entry_record(self.cluster, "fault")
            order = EntryFault(drill.id, plan.target, plan.fault_s, drill.fault_wall_s, is_wanted)
            return (Put(key, codec.dump(order)),)
        if kind is DrillKind.RESTORE and step.begins:
            request = RehearsalRequest(drill.id, before.request.asked_by)
            return (Put(keys.duty_request(self.cluster, REHEARSAL_DUTY), codec.dump(request)),)
        if kind is DrillKind.ALERT and step.begins:
            test = ReachTest(drill.id, drill.fault_wall_s)
            return (Put(keys.duty_request(self.cluster, TEST_REQUEST), codec.dump(test)),)
        return ()

    async def _read_stored_history(self) -> StoredRecord[DrillResultHistory]:
        return await self._read_record(DrillResultHistory, keys.drill_history(self.cluster))

    async def _read_record[T](self, kind: type[T], key: str) -> StoredRecord[T]:
        entry = (await self.store.read(key)).entries.get(key)
        if entry is None:
            return StoredRecord(key, kind(), 0)
        return StoredRecord(key, codec.load(kind, entry.value), entry.mod_revision)
