"""The duty `floating`: one node keeps the floating address on a healthy entry.

The record in etcd is written before each call of the hook.  So nothing moves without etcd, and a
node that has lost the duty starts no call.
"""

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import structlog

from flightmode.errors import DutyLost, HookFailed
from flightmode.model.web.entry import EntrySite
from flightmode.model.web.floating_address import FloatingRecord
from flightmode.parts.entry.floating.address_hook import AddressHook
from flightmode.parts.entry.floating.rules import holder
from flightmode.parts.entry.state.snapshot import EntryStateCache
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.loop import StewardClocks
from flightmode.store.port import StoredRecord

_log = structlog.get_logger("steward.floating")

NAME: Final = "floating"
_LASTS_S: Final = 10.0
_CALL_WITHIN_S: Final = 5.0
"""The hook is only called this soon after the read from etcd on which the call is based."""
_GIVE_UP_S: Final = 30.0
_REST_S: Final = 3 * _LASTS_S


class FloatingAddressDuty:
    """Carries out the decisions of `rules/holder.py`."""

    def __init__(
        self, me: str, site: EntrySite, hook: AddressHook, shared: EntryStateCache, clocks: StewardClocks
    ) -> None:
        assert site.floating is not None
        self._me = me
        self._site = site
        self._floating = site.floating
        self._hook = hook
        self._shared = shared
        self._clocks = clocks
        self._revision = -1
        self._called_s = -math.inf
        self._changed_s = -math.inf
        self._rests_until_s = -math.inf

    def duty(self, urgent: Callable[[float], bool]) -> Duty:
        return Duty(NAME, DutyPlacement.ANYWHERE, 4.0, self.work, _LASTS_S, self.can_hold_duty, urgent=urgent)

    def can_hold_duty(self) -> bool:
        """Let another node try for a while if the hook keeps failing: it may fail only here."""
        return self._clocks.now_s() >= self._rests_until_s

    async def work(self, _: DutyContext) -> None:
        """Call the hook if the address must move, or if a call is due again."""
        snapshot = await self._shared.read()
        address = self._floating.address
        after_s = self._floating.after_s
        stored = snapshot.state.floating
        record = stored.value
        if record.address != address:
            record = FloatingRecord(address)
        health = holder.health_by_machine(self._site, snapshot.probes)
        move = holder.choose_next_holder(health, snapshot.state.wishes.value, record.wanted, after_s)
        if move is not None:
            wanted, why = move
            wall_s = self._clocks.wall_s()
            record = replace(record, wanted=wanted, why=why, wanted_wall_s=wall_s, holder="")
            _log.info("moving the floating address", address=address, to=wanted, why=why)
        if move is not None or stored.revision != self._revision:
            # Another node may have written, and its call may still be under way.
            self._called_s = -math.inf
            self._changed_s = self._clocks.now_s()
        if record.wanted not in health:
            return
        is_unanswered = bool(holder.explain_dead_address(self._site, snapshot.probes, record.wanted, after_s))
        steady_s = self._called_s - self._changed_s
        pause_s = holder.hook_interval_s(record, steady_s, is_unanswered=is_unanswered)
        if self._clocks.now_s() - self._called_s >= pause_s:
            stored = await self._save_record(stored, replace(record, node=self._me))
            if self._clocks.now_s() - snapshot.asked_s <= _CALL_WITHIN_S:
                await self._save_record(stored, await self._call_hook(stored.value))

    async def _call_hook(self, record: FloatingRecord) -> FloatingRecord:
        """Call the hook, and return the record with its outcome."""
        machine = next(listed for listed in self._site.machines if listed.name == record.wanted)
        try:
            await self._hook("assign", machine)
        except HookFailed as failure:
            _log.warning("the hook failed", machine=machine.name, why=failure.message)
            since_wall_s = record.problem_wall_s or self._clocks.wall_s()
            after = replace(record, problem=failure.message, problem_wall_s=since_wall_s)
        else:
            after = holder.confirm_holder(record, self._clocks.wall_s())
        self._called_s = self._clocks.now_s()
        if bool(after.problem) != bool(record.problem):
            self._changed_s = self._called_s
        if after.problem and self._called_s - self._changed_s >= _GIVE_UP_S:
            self._rests_until_s = self._called_s + _REST_S
        return after

    async def _save_record(
        self, stored: StoredRecord[FloatingRecord], record: FloatingRecord
    ) -> StoredRecord[FloatingRecord]:
        saved = await self._shared.records.compare_and_swap(stored, record)
        if saved is None:
            raise DutyLost("another node has written the record of the floating address")
        self._revision = saved.revision
        return saved
