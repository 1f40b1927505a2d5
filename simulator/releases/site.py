"""A site's customers, applications and entries.  Only HAProxy is modelled: the controllers' memory is the real one."""

from bisect import bisect_right
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final

from flightmode.model.web.entry import EntryMachine, EntryReport, EntrySite
from flightmode.model.web.entry_overview import EntryOverview, LatestEntryReport
from flightmode.model.web.page_answers import CLIENT_GROUPS, DURATIONS_MS
from flightmode.parts.entry.haproxy.rules.answer_counts import AnswerKey
from flightmode.parts.entry.haproxy.rules.answer_history import AnswerHistory

OLD: Final = "old"
NEW: Final = "new"
BUSIEST: Final = 1
BOT: Final = -1
_EXPIRES_S: Final = 20.0
_NO_ANSWERS: Final = (0,) * (2 + len(DURATIONS_MS))


@dataclass(frozen=True, slots=True)
class Request:
    page: int
    client: int
    release: str
    machine: str
    now_s: float


@dataclass(frozen=True, slots=True)
class Shape:
    """The traffic and the machines of a site."""

    per_s: float
    clients: int
    pages: int
    machines: int = 2
    is_floating: bool = False
    """Whether all customers reach the last machine."""
    stray_errors: float = 0.0
    """The share of requests that fail anyway."""


@dataclass(frozen=True, slots=True)
class Bot:
    page: int
    per_s: float
    begins_s: float


class Site:
    """Time passes only in `run`."""

    def __init__(self, shape: Shape, random: Random, fails: Callable[[Request], bool], bot: Bot | None) -> None:
        self.machines = [f"web{number}" for number in range(1, shape.machines + 1)]
        self.releases = dict.fromkeys(self.machines, OLD)
        self.drained = ""
        self.now_s = 0.0
        self.takes_ms: Callable[[Request], float] = lambda _: 0.0
        self.is_in_maintenance = False
        self._shape = shape
        self._random = random
        self._fails = fails
        self._bot = bot
        self._site = EntrySite(("shop.example",), tuple(EntryMachine(name, name, ()) for name in self.machines))
        self._histories = {name: AnswerHistory(name) for name in self.machines}
        self._tables: dict[str, dict[AnswerKey, tuple[int, ...]]] = {name: {} for name in self.machines}
        self._used_s: dict[tuple[str, AnswerKey], float] = {}
        self._groups = {client: random.randrange(CLIENT_GROUPS) for client in range(BOT, shape.clients)}
        self._pages = range(BUSIEST, BUSIEST + shape.pages)
        self._weights = [1 / page for page in self._pages]
        self.overview = self._report()

    def run(self, seconds: float) -> None:
        """Serve requests for that long, and then have the entries report."""
        random = self._random
        count = 0
        at_s = random.expovariate(self._shape.per_s)
        while at_s < seconds:
            count += 1
            at_s += random.expovariate(self._shape.per_s)
        for page in random.choices(self._pages, self._weights, k=count):
            self._serve(page, random.randrange(self._shape.clients), 1)
        if self._bot is not None and self.now_s >= self._bot.begins_s:
            self._serve(self._bot.page, BOT, max(1, round(self._bot.per_s * seconds)))
        self.now_s += seconds
        self.overview = self._report()

    def _serve(self, page: int, client: int, count: int) -> None:
        entry = self.machines[-1 if self._shape.is_floating else client % len(self.machines)]
        machine = next((name for name in (entry, *self.machines) if name != self.drained), None)
        if machine is None or self.is_in_maintenance:
            return
        request = Request(page, client, self.releases[machine], machine, self.now_s)
        has_failed = self._fails(request) or (client != BOT and self._random.random() < self._shape.stray_errors)
        key = AnswerKey(machine, page, self._groups[client])
        counters = list(self._tables[entry].get(key, _NO_ANSWERS))
        for index in (1,) if has_failed else (0, *range(2, 2 + bisect_right(DURATIONS_MS, self.takes_ms(request)))):
            counters[index] += count
        self._tables[entry][key] = tuple(counters)
        self._used_s[entry, key] = self.now_s

    def _report(self) -> EntryOverview:
        for entry, key in [used for used, used_s in self._used_s.items() if self.now_s - used_s > _EXPIRES_S]:
            del self._tables[entry][key], self._used_s[entry, key]
        reports = (
            EntryReport(name, answers=history.add_look({1: dict(self._tables[name])}, self.now_s))
            for name, history in self._histories.items()
        )
        return EntryOverview(self._site, self.now_s, entries=tuple(LatestEntryReport(0.0, one) for one in reports))
