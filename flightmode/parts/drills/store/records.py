"""Reads and writes the records of drills."""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TypeVar

from flightmode.alert.requests import TEST, ReachTest
from flightmode.model.archive import REHEARSAL_DUTY, RehearsalRequest
from flightmode.model.deeds import Deed
from flightmode.model.drill import (
    DRILL_DUTY,
    Drill,
    Drills,
    EntryFault,
    History,
    Kind,
    Request,
    WriterReport,
)
from flightmode.parts.drills.rules.results import with_result
from flightmode.parts.drills.rules.steps import LATE_S, Step, is_fault_wanted
from flightmode.parts.entry.store.records import Stored
from flightmode.store import codec, keys
from flightmode.store.deeds import read_log
from flightmode.store.port import Compare, Put, Store

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class DrillRecords:
    """The drills' part of the store.  Every method raises StoreError."""

    store: Store
    cluster: str

    async def read(self) -> Stored[Drills]:
        """Read the record that decides.  An unreadable one raises, so that nobody overwrites it."""
        return await self._one(Drills, keys.report(self.cluster, DRILL_DUTY))

    async def history(self) -> History:
        return (await self._history()).value

    async def writers(self, drill: str) -> tuple[WriterReport, ...]:
        """Return the writers' reports about that drill."""
        taken = await self.store.read(keys.drill_writers(self.cluster))
        found = (codec.load_at(WriterReport, taken, key) for key in sorted(taken.entries))
        return tuple(each for each in found if each is not None and each.drill == drill)

    async def hear(self, report: WriterReport) -> bool:
        """Keep a report, unless a later one is there.  False: another process writes for it.

        A restarted proxy has forgotten its rows, so it must not count them.
        """
        name = hashlib.sha256(report.proxy.encode()).hexdigest()[:16]
        before = await self._one(WriterReport, keys.drill_writers(self.cluster) + name)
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

    async def take(
        self, before: Stored[Drills], step: Step, deed: Deed | None = None
    ) -> Stored[Drills] | None:
        """Store a step with all that belongs to it, or return None if the record has changed."""
        compares = [Compare(before.key, before.revision)]
        puts = [Put(before.key, codec.dump(step.drills)), *self._orders(before.value, step)]
        puts += self._note_request(before.value, step.drills)
        if step.result is not None:
            past = await self._history()
            compares.append(Compare(past.key, past.revision))
            puts.append(Put(past.key, codec.dump(with_result(past.value, step.result))))
        if deed is not None:
            log = await read_log(self.store, self.cluster)
            compares.append(log.unchanged)
            puts.append(log.put(log.deeds.with_all((deed,))))
        done = await self.store.commit(tuple(compares), tuple(puts))
        return Stored(before.key, step.drills, done.revision) if done.succeeded else None

    async def was_ordered(self, drill: Drill, wall_s: float) -> bool:
        """Whether the last signed request asks for this drill.

        The record that decides has no signature, because the witness writes it in its own drill.
        """
        key = keys.wish(self.cluster, DRILL_DUTY)
        asked, kind = codec.load_at(Request, await self.store.read(key), key), drill.plan.kind
        if asked is None or wall_s > asked.expires_wall_s + LATE_S:
            return False
        return kind in asked.kinds and drill.id == f"{asked.id}-{kind}"

    def _note_request(self, before: Drills, after: Drills) -> Sequence[Put]:
        """Return the write of a new request with all its kinds, which the store signs."""
        asked, first = after.request, after.running
        if asked is None or first is None or (before.request and before.request.id == asked.id):
            return ()
        whole = replace(asked, kinds=(first.plan.kind, *asked.kinds))
        return (Put(keys.wish(self.cluster, DRILL_DUTY), codec.dump(whole)),)

    def _orders(self, before: Drills, step: Step) -> Sequence[Put]:
        """Return the requests to those who do a drill's work."""
        drill = step.drills.running if step.begins else before.running
        if drill is None or drill.fault_wall_s is None or before.request is None:
            return ()
        kind, is_wanted = drill.plan.kind, is_fault_wanted(step.drills)
        if kind is Kind.ENTRY and is_wanted is not is_fault_wanted(before):
            plan, key = drill.plan, keys.entry_record(self.cluster, "fault")
            order = EntryFault(drill.id, plan.target, plan.fault_s, drill.fault_wall_s, is_wanted)
            return (Put(key, codec.dump(order)),)
        if kind is Kind.RESTORE and step.begins:
            wish = RehearsalRequest(drill.id, before.request.asked_by)
            return (Put(keys.wish(self.cluster, REHEARSAL_DUTY), codec.dump(wish)),)
        if kind is Kind.ALERT and step.begins:
            test = ReachTest(drill.id, drill.fault_wall_s)
            return (Put(keys.wish(self.cluster, TEST), codec.dump(test)),)
        return ()

    async def _history(self) -> Stored[History]:
        return await self._one(History, keys.drill_history(self.cluster))

    async def _one(self, kind: type[T], key: str) -> Stored[T]:
        entry = (await self.store.read(key)).entries.get(key)
        if entry is None:
            return Stored(key, kind(), 0)
        return Stored(key, codec.load(kind, entry.value), entry.mod_revision)
