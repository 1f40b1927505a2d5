"""What all clusters of a run share: the clocks, the storage, the current faults and the facts."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

from simulator.backups.facts import Fact, Raised
from simulator.backups.plan import Plan
from simulator.backups.wal import SIZE
from simulator.loop import VirtualLoop
from simulator.memory.repository import MemoryRepository

WALL_S: Final = 1_800_000_000.0
"""The wall clock at the start of a run."""


@dataclass(slots=True)
class Stanza:
    """One stanza's files, and what the world knows about them."""

    repository: MemoryRepository = field(default_factory=lambda: MemoryRepository(segment_bytes=SIZE))
    ever: set[str] = field(default_factory=set)
    """The names of all files that were ever stored."""
    writers: set[int] = field(default_factory=set)
    unseen: set[str] = field(default_factory=set)
    """The files that were damaged or removed since the last complete audit."""


class World:
    """The surroundings of the clusters."""

    def __init__(self, plan: Plan, loop: VirtualLoop) -> None:
        self.plan, self.loop = plan, loop
        self.random = Random(f"delays {plan.seed}")
        self.stanzas = defaultdict[str, Stanza](Stanza)
        self.facts: list[Fact] = []
        self.story: list[tuple[float, str]] = []
        self.jumped_s = 0.0
        """How far the wall clock was moved, to reach the next hourly or daily audit."""
        self.commits = 0
        self.strangers = 0
        """The commits of servers that store WAL in a stanza that is not theirs."""
        self.is_unknowable = False
        """A stranger's files are stored, and no steward has had the chance to see them."""
        self.clusters = 0
        self._faults: dict[str, float] = {}
        self._tasks: list[asyncio.Task[None]] = []

    def now_s(self) -> float:
        return self.loop.now_s

    def wall_s(self) -> float:
        """Return the time in whole microseconds, as PostgreSQL has it."""
        return round(WALL_S + self.jumped_s + self.loop.now_s, 6)

    def tell(self, what: str) -> None:
        self.story.append((self.loop.now_s, what))

    def begin(self, fault: str, for_s: float) -> None:
        """Begin a fault, or change when it ends."""
        self._faults[fault] = self.loop.now_s + for_s

    def has(self, *faults: str) -> bool:
        return any(self._faults.get(each, 0.0) > self.loop.now_s for each in faults)

    def heal(self, prefix: str = "") -> None:
        """End the faults whose names start with `prefix`."""
        self._faults = {x: at_s for x, at_s in self._faults.items() if not x.startswith(prefix)}

    def next_commit(self) -> int:
        self.commits += 1
        return self.commits

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task.  An exception that ends it becomes a fact."""
        task = self.loop.create_task(work)
        task.add_done_callback(self._ended)
        self._tasks.append(task)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self.raised(error)

    def raised(self, error: BaseException) -> None:
        place, frame = "", error.__traceback__
        while frame is not None:
            place, frame = f"{frame.tb_frame.f_code.co_filename}:{frame.tb_lineno}", frame.tb_next
        self.facts.append(Raised(self.loop.now_s, f"{error!r} at {place}"))

    async def end(self) -> None:
        """Cancel all tasks, the world's own first and in a fixed order."""
        for task in self._tasks:
            task.cancel()
        while others := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)


@dataclass(slots=True)
class Process:
    """A steward or a command, which may die before or after any request."""

    world: World
    is_alive: bool = True
    dies_in: int | None = None
    """The number of waits after which it dies."""
    die: Callable[[], None] = lambda: None

    async def wait(self, longest_s: float) -> None:
        """Let a request or an answer travel."""
        if self.dies_in is not None and self.is_alive:
            self.dies_in -= 1
            if self.dies_in <= 0:
                self.die()
        if self.is_alive and longest_s:
            await self.world.loop.sleep(longest_s * (0.1 + 0.9 * self.world.random.random()))
        if not self.is_alive:
            raise asyncio.CancelledError
