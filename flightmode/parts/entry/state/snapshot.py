"""One read of the entry's records for all duties of a round."""

import asyncio
from dataclasses import dataclass

from flightmode.model.web.entry import EntryProbes
from flightmode.parts.entry.state.records import EntryRecords, EntryState
from flightmode.parts.entry.state.rules.address_health import ProbeFreshness
from flightmode.steward.loop import StewardClocks

_SAME_ROUND_S = 0.5


@dataclass(frozen=True, slots=True)
class EntrySnapshot:
    """The records, and those of the probes that count."""

    state: EntryState
    probes: tuple[EntryProbes, ...]
    asked_s: float


class EntryStateCache:
    """Reads the records, and remembers the last answer."""

    def __init__(self, records: EntryRecords, clocks: StewardClocks) -> None:
        self.records = records
        self._clocks = clocks
        self.last: EntrySnapshot | None = None
        self._freshness = ProbeFreshness()
        self._lock = asyncio.Lock()

    async def read(self, max_age_s: float = _SAME_ROUND_S) -> EntrySnapshot:
        """Return an answer that is younger than `max_age_s`.  Raises StoreError."""
        async with self._lock:
            asked_s = self._clocks.now_s()
            if self.last is None or asked_s - self.last.asked_s >= max_age_s:
                state = await self.records.read()
                fresh = self._freshness.filter_fresh(state.probes, asked_s, self._clocks.wall_s())
                self.last = EntrySnapshot(state, fresh, asked_s)
            return self.last
