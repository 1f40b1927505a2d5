"""Finds the witness's logs with a whole record that a leader's disk has lost (S15)."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

import structlog

from flightmode.decide.older_witness_logs import list_log_tails
from flightmode.errors import FlightmodeError
from flightmode.model.backups.witness_wal import ListedLog, LogTail
from flightmode.model.cluster.view import View
from flightmode.model.wal.lsn import Lsn

_log = structlog.get_logger("agent.surveying")

_LIST_S: Final = 3.0
_READ_S: Final = 20.0
"""The last check of the node's readiness must not become too old meanwhile."""
_MOST_LOGS: Final = 8


@dataclass(slots=True)
class WitnessTailReader:
    """Reads the logs that go on after a fork.  The two functions are those of `witness_wal/fetch.py`."""

    list_logs: Callable[[], Awaitable[Sequence[ListedLog]]]
    check_tail: Callable[[ListedLog, Lsn], Awaitable[bool]]
    _with_record: list[LogTail] = field(default_factory=list)

    async def find_logs_ahead(self, view: View) -> list[ListedLog]:
        """Ask only a witness that has older logs.  A log that was found counts until the witness lists it no more."""
        if self._list_found() or (view.wal_report and view.wal_report.older_logs):
            try:
                await self._read_tails(view)
            except (FlightmodeError, TimeoutError) as failure:
                _log.info("could not read the witness's older logs", why=str(failure))
        return self._list_found()

    def _list_found(self) -> list[ListedLog]:
        return [*{x.log.number: x.log for x in self._with_record if x.may_be_lost}.values()][:_MOST_LOGS]

    async def _read_tails(self, view: View) -> None:
        state, history = view.store.state, view.server.history
        if state is None or history is None:
            return
        async with asyncio.timeout(_LIST_S):
            logs = await self.list_logs()
        self._with_record = [each for each in self._with_record if each.log in logs]
        async with asyncio.timeout(_READ_S):
            for tail in list_log_tails(logs, state, history):
                if tail not in self._with_record and await self._may_have_record(tail):
                    self._with_record.append(tail)

    async def _may_have_record(self, tail: LogTail) -> bool:
        """A harmless log that the store has just removed looks withheld, so it must still be listed."""
        return tail.fork is None or (await self.check_tail(tail.log, tail.fork) and tail.log in await self.list_logs())
