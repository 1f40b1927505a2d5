"""What all processes of one simulated server share: its directory, its disk, its settings."""

from collections.abc import Callable
from random import Random
from typing import Any

from simulator.conditions import Weather
from simulator.host import Host
from simulator.late_answers import Answers
from simulator.network import Network
from simulator.wal import Data

DOWN, STARTING, STANDBY, PRIMARY, STOPPING = "down", "starting", "standby", "primary", "stopping"
ORPHANED = "orphaned"
"""The postmaster of a primary is dead, and what its processes were at goes on for a moment."""


ANYBODY, NOBODY = "*", "nobody"
"""In synchronous_standby_names, set by a person: any standby counts, or one that there is not."""
NOWHERE = "nowhere"
"""A host that there is not."""


def counts(name: str, names: tuple[str, ...]) -> bool:
    """Whether a commit may be acknowledged by what that standby has flushed."""
    return name in names or ANYBODY in names


class Processes:
    """The processes of one node's PostgreSQL, from one start to the next."""

    def __init__(self, host: Host, network: Network, dice: Random, weather: Weather) -> None:
        self.host = host
        self.loop = host.loop
        self.name = host.name
        self.network = network
        self.dice = dice
        self.weather = weather
        self.answers = Answers(Random(host.name))
        self.data: Data | None = None
        self.state = DOWN
        self.hung_since_s: float | None = None
        """The postmaster is stopped (SIGSTOP): what runs goes on, nothing begins or ends by it."""
        self._stalled = False
        self.unwritten: Callable[[Data], None] | None = None
        """What an agent has written to the files of settings since the disk stalls."""
        self.full_since_s: float | None = None
        """The disk has no room since then: a primary panics at its next segment of WAL."""
        self.cramped = False
        """There is room for WAL, and none for a table that grows: it refuses every row."""
        self.life = 0
        self.sync_names: tuple[str, ...] = ()
        """synchronous_standby_names as a new connection sees it."""
        self.foreign_names: tuple[str, ...] | None = None
        """What somebody else has set it to, in a file that is read after ours; None: nobody has."""
        self.foreign_source: str | None = None
        """Somebody else's override of primary_conninfo: a node, NOWHERE, or empty ("")."""

    @property
    def stalled(self) -> bool:
        """The disk answers nothing."""
        return self._stalled

    @stalled.setter
    def stalled(self, stalled: bool) -> None:
        self._stalled = stalled
        if not stalled:
            # Before anything that is written from now on, also when that agent is long dead.
            late, self.unwritten = self.unwritten, None
            if late is not None and self.data is not None:
                late(self.data)

    @property
    def hung(self) -> bool:
        return self.hung_since_s is not None

    @hung.setter
    def hung(self, hung: bool) -> None:
        if hung != self.hung:
            self.hung_since_s = self.loop.time() if hung else None

    @property
    def full(self) -> bool:
        return self.full_since_s is not None

    def later(self, delay_s: float, act: Callable[..., object], *args: Any) -> None:
        """In this life of these processes."""
        self.host.later(delay_s, self._fire, self.life, act, args)

    def _fire(self, life: int, act: Callable[..., object], args: tuple[Any, ...]) -> None:
        if life == self.life:
            act(*args)

    def chance(self, probability: float) -> bool:
        return probability > 0 and self.dice.random() < probability

    def flush(self, act: Callable[..., object], *args: Any) -> None:
        """Do `act` when the disk has taken what was written."""
        if self.stalled:
            self.later(0.05, self.flush, act, *args)
        else:
            self.later(self._flush_s(), act, *args)

    def _flush_s(self) -> float:
        if self.chance(self.weather.slow_flush):
            return self.dice.uniform(0.2, 1.5)
        return 0.0003 + 0.002 * self.dice.random()
