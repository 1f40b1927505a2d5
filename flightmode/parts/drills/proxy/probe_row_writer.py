"""The writer of one drill: commits small rows through this proxy, and measures what it gets."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

import structlog

from flightmode.errors import FlightmodeError
from flightmode.model.drills.drill import WriterReport
from flightmode.model.text.printable import escape_unprintable

_log = structlog.get_logger("proxy.drill")

EVERY_S: Final = 0.05
"""The rest between two writes.  No measured pause is shorter."""
AGAIN_S: Final = 0.5
"""The rest after a failure before the first write, or of the count."""
WEB_EVERY_S: Final = 0.5
IN_A_ROW: Final = 4
"""The website works again after this many pages.  Fewer may all come from its working half."""
_CLEANS_WITHIN_S: Final = 5.0
_LONGEST: Final = 300

Visit = Callable[[], Awaitable[str]]
"""Requests the website once.  Returns why that failed, or an empty string."""


class WriterRows(Protocol):
    """The writer's rows.  `parts/drills/postgres/probe_writes_table.py` describes the methods."""

    async def insert(self, number: int) -> None: ...
    async def read_row_numbers(self) -> set[int]: ...
    async def delete(self) -> None: ...
    async def close(self) -> None: ...


class DrillWriter:
    """Writes until it is told to count.  Then it looks for each row that was acknowledged."""

    def __init__(self, rows: WriterRows, visit: Visit | None, now_s: Callable[[], float]) -> None:
        self._rows, self._visit, self._now_s = rows, visit, now_s
        self._acknowledged: set[int] = set()
        self._acknowledged_s: float | None = None
        """The time of the last acknowledgement.  None while the writer does not write."""
        self._pause_s = 0.0
        self._errors = self._visits = self._failed_visits = 0
        self._web_pause_s = 0.0
        self._served_s: float | None = None
        """When the website was last seen to work.  None while the writer does not request it."""
        self._rows_lost: int | None = None
        self._problem = ""
        self._counts = asyncio.Event()

    def stop_and_count_rows(self) -> None:
        """Stop after the write that is under way.  Count the rows once the website works."""
        self._counts.set()

    def build_report(self) -> WriterReport:
        """Return the figures so far.  A wait that still lasts is a pause too."""
        has_site = self._visit is not None
        return WriterReport(
            writes=len(self._acknowledged),
            errors=self._errors,
            pause_s=round(self._longest_write_pause_s(), 3),
            rows_lost=self._rows_lost,
            web_requests=self._visits if has_site else None,
            web_failed=self._failed_visits if has_site else None,
            problem=escape_unprintable(self._problem.partition("\n")[0])[:_LONGEST],
            web_pause_s=round(self._longest_web_pause_s(), 3),
        )

    async def run(self) -> None:
        """Write, count and clean up.  It also cleans up when it is cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._insert_rows_loop())
                if self._visit is not None:
                    group.create_task(self._visit_site_loop(self._visit))
            await self._count_lost_rows()
        finally:
            await self._delete_rows()

    def _longest_write_pause_s(self) -> float:
        last_s = self._acknowledged_s
        return self._pause_s if last_s is None else max(self._pause_s, self._now_s() - last_s)

    def _longest_web_pause_s(self) -> float:
        last_s, longest_s = self._served_s, self._web_pause_s
        return longest_s if last_s is None else max(longest_s, self._now_s() - last_s)

    async def _insert_rows_loop(self) -> None:
        number = 0
        while not self._counts.is_set():
            number += 1
            try:
                await self._rows.insert(number)
            except FlightmodeError as failure:
                # Before the first write, the leader may still be creating the table.
                self._errors += bool(self._acknowledged)
                self._problem = failure.message
            else:
                self._problem = self._problem if self._acknowledged else ""
                self._pause_s, self._acknowledged_s = self._longest_write_pause_s(), self._now_s()
                self._acknowledged.add(number)
            await asyncio.sleep(EVERY_S if self._acknowledged else AGAIN_S)
        self._pause_s, self._acknowledged_s = self._longest_write_pause_s(), None

    async def _visit_site_loop(self, visit: Visit) -> None:
        missing, self._served_s = 0, self._now_s()
        while missing or not self._counts.is_set():
            why = await visit()
            missing = IN_A_ROW if why else max(missing - 1, 0)
            if not missing:
                self._web_pause_s, self._served_s = self._longest_web_pause_s(), self._now_s()
            self._visits += 1
            if why:
                self._failed_visits += 1
                self._problem = f"the website: {why}"
            await asyncio.sleep(WEB_EVERY_S)
        self._served_s = None

    async def _count_lost_rows(self) -> None:
        """Try until it works.  Until then, the number of lost rows is unknown."""
        while self._rows_lost is None:
            try:
                self._rows_lost = len(self._acknowledged - await self._rows.read_row_numbers())
            except FlightmodeError as failure:
                self._problem = f"the rows can't be read back: {failure.message}"
                await asyncio.sleep(AGAIN_S)

    async def _delete_rows(self) -> None:
        try:
            # The rest of the rows show which ones were lost, so they stay for a day.
            if self._acknowledged and not self._rows_lost:
                async with asyncio.timeout(_CLEANS_WITHIN_S):
                    await self._rows.delete()
        except (FlightmodeError, TimeoutError) as failure:
            _log.warning("a later drill will delete this drill's rows", why=str(failure))
        finally:
            await self._rows.close()
