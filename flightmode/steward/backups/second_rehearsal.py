"""Lets the rehearsals of the two storages take turns, in one directory.

The first storage's always goes ahead.  It interrupts one of the second, which may hang.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from flightmode.backup.verification_schedule import is_second_rehearsal_due
from flightmode.errors import StoreError
from flightmode.model.backups.backup_archive import REHEARSAL_DUTY, RehearsalReport, RehearsalRequest, SecondRehearsal
from flightmode.model.backups.second_storage import SECOND_DUTY, SecondStorageReport
from flightmode.steward.backups.restore_rehearsal import RehearsalDuty
from flightmode.steward.duty import DutyContext

_LOOK_S: Final = 15.0


@dataclass(frozen=True, slots=True)
class AlternatingRehearsals:
    """The duty `rehearsal` of a cluster with [backup.second]."""

    first: RehearsalDuty
    second: RehearsalDuty
    place: str
    """Names the second storage."""
    every_s: float
    read_request: Callable[[], Awaitable[RehearsalRequest | None]]
    """Reads the newest request from etcd.  A round's own reads all use one snapshot."""
    look_s: float = _LOOK_S

    async def work(self, context: DutyContext) -> None:
        if await self.first.rehearse_if_due(context):
            return
        before = await context.reports.read_report(RehearsalReport, REHEARSAL_DUTY)
        copied = await context.reports.read_report(SecondStorageReport, SECOND_DUTY)
        # While the history is being copied, its WAL would seem to have disappeared.
        if before is None or copied is None or copied.place != self.place or copied.complete_wall_s is None:
            return
        last = before.second if before.second is not None and before.second.place == self.place else None
        asked = before.wish != (None if last is None else last.wish)
        if not (asked or is_second_rehearsal_due(before, last, self.every_s, context.wall_s)):
            return
        begun = RehearsalReport(context.me, context.wall_s, copied.newest_wall_s or 0.0, 0, place=self.place)
        begun = begun if last is None else replace(begun, read=last.read, passed=last.passed)
        rehearsal = asyncio.create_task(self.second.rehearse(begun, None, asked=asked))
        yielding = asyncio.create_task(self._await_turn_of_first(context, before))
        try:
            await asyncio.wait((rehearsal, yielding), return_when=asyncio.FIRST_COMPLETED)
        finally:
            for each in (rehearsal, yielding):
                each.cancel()
            await asyncio.wait((rehearsal, yielding))
        if rehearsal.cancelled():
            return yielding.result()
        done = rehearsal.result()
        result = SecondRehearsal(
            self.place, done.wall_s, done.took_s, done.problem, before.wish, done.read, done.passed
        )
        await context.reports.publish(replace(before, second=result))

    async def _await_turn_of_first(self, context: DutyContext, before: RehearsalReport) -> None:
        """Return when the first storage's rehearsal is asked for, or due."""
        wall_s = context.wall_s
        while True:
            await asyncio.sleep(self.look_s)
            wall_s += self.look_s
            if self.first.is_repeat_due(wall_s, before):
                return
            with suppress(StoreError):  # Nobody can ask through a silent etcd.
                if (request := await self.read_request()) is not None and request.id != before.wish:
                    return
