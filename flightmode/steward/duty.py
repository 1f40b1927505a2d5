"""What a duty is.  A new one is a function, and a line in daemon/steward.py."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Protocol, TypeVar

from flightmode.model.cluster import ClusterState
from flightmode.model.member import Member
from flightmode.preflight.machine_load import Readings

T = TypeVar("T")


class Where(Enum):
    """On which nodes a duty can be done."""

    LEADER = auto()
    """By the one that leads; a new leader takes it over at once."""
    STANDBY = auto()
    """By one that does not lead: what needs a disk and a processor, and can wait."""
    ANYWHERE = auto()
    """By any one node, until it is silent."""
    EVERYWHERE = auto()
    """By each node for itself: it belongs to nobody."""


class Reports(Protocol):
    """Where a duty finds what others said, and leaves what it has to say.  Raises StoreError.

    Within one turn it finds what was there at its begin, also after it has published something.
    """

    async def report(self, kind: type[T], duty: str) -> T | None:
        """What came of a duty, as its node said last."""

    async def wish(self, kind: type[T], duty: str) -> T | None:
        """What a person asks of a duty."""

    async def readings(self) -> tuple[Readings, ...]:
        """What the stewards have measured, each on its own machine."""

    async def publish(self, value: object) -> None:
        """The report of this very duty.  Raises DutyLost when it is another node's by now."""


@dataclass(frozen=True, slots=True)
class DutyContext:
    """The cluster as a duty finds it."""

    me: str
    wall_s: float
    state: ClusterState
    members: tuple[Member, ...]
    reports: Reports

    @property
    def leads(self) -> bool:
        return self.state.leader == self.me


@dataclass(frozen=True, slots=True)
class Duty:
    """Something that is done for the cluster again and again.

    `work` is cancelled when the duty passes to another node.  What it raises is logged, and it is
    called again after `every_s`; one duty never holds up another.
    """

    name: str
    where: Where
    every_s: float
    work: Callable[[DutyContext], Awaitable[None]]
    lasts_s: float = 30.0
    """A node that has been silent for so long has lost it."""
    fit: Callable[[], bool] = lambda: True
    """Whether this node can do it now; if not, it leaves the duty to another one."""
    alone: Callable[[], Awaitable[None]] | None = None
    """What is done instead, on every node, while etcd does not answer."""
