"""One read of the entry's records for all duties of a round."""

import asyncio
from dataclasses import dataclass

from flightmode.model.entry import Probes
from flightmode.parts.entry.rules.health import Freshness
from flightmode.parts.entry.store.records import EntryRecords, EntryState
from flightmode.steward.loop import Clocks

_SAME_ROUND_S = 0.5


@dataclass(frozen=True, slots=True)
class Seen:
    """The records, and those of the probes that count."""

    state: EntryState
    probes: tuple[Probes, ...]
    asked_s: float


class SharedState:
    """Reads the records, and remembers the last answer."""

    def __init__(self, records: EntryRecords, clocks: Clocks) -> None:
        self.records, self._clocks = records, clocks
        self.last: Seen | None = None
        self._freshness, self._lock = Freshness(), asyncio.Lock()

    async def read(self, max_age_s: float = _SAME_ROUND_S) -> Seen:
        """Return an answer that is younger than `max_age_s`.  Raises StoreError."""
        async with self._lock:
            asked_s = self._clocks.now_s()
            if self.last is None or asked_s - self.last.asked_s >= max_age_s:
                state = await self.records.read()
                fresh = self._freshness.fresh(state.probes, asked_s, self._clocks.wall_s())
                self.last = Seen(state, fresh, asked_s)
            return self.last
