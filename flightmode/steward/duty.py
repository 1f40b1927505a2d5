"""Defines a duty.  To add one, write a function and list it in daemon/steward.py, or in a part's hooks/steward.py."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Protocol

from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.member import MemberRecord
from flightmode.store.stored_reports import ReportReader


class DutyPlacement(Enum):
    """On which nodes a duty can be done."""

    LEADER = auto()
    """On the leader.  A new leader takes it over at once."""
    STANDBY = auto()
    """On one node that doesn't lead.  For work that needs disk and CPU, and can wait."""
    ANYWHERE = auto()
    """On any one node, until that node goes silent."""
    EVERYWHERE = auto()
    """On every node, without a claim."""


class DutyReports(ReportReader, Protocol):
    """Reads the reports and requests in etcd, and publishes a duty's own report.

    Raises StoreError.

    All reads of one round use the same snapshot, so they don't show what that round published.
    """

    async def read_request[T](self, kind: type[T], duty: str) -> T | None:
        """Return the operator's request to a duty."""

    async def publish(self, value: object) -> None:
        """Publish this duty's report.  Raises DutyLost if another node has taken the duty over."""


@dataclass(frozen=True, slots=True)
class DutyContext:
    """The cluster's state at the start of a duty's round."""

    me: str
    wall_s: float
    state: ClusterState
    members: tuple[MemberRecord, ...]
    reports: DutyReports

    @property
    def is_leader(self) -> bool:
        return self.state.leader == self.me


@dataclass(frozen=True, slots=True)
class Duty:
    """A task that the steward repeats for the cluster.

    `work` is cancelled when the duty passes to another node.  Its exceptions are logged, and it
    runs again after `every_s`.  One duty never delays another.
    """

    name: str
    where: DutyPlacement
    every_s: float
    work: Callable[[DutyContext], Awaitable[None]]
    lasts_s: float = 30.0
    """A holder that is silent for this long loses the duty."""
    fit: Callable[[], bool] = lambda: True
    """Whether this node can do the duty now.  If not, it leaves it to another node."""
    alone: Callable[[], Awaitable[None]] | None = None
    """What every node runs instead while etcd doesn't answer, and the leader while etcd refuses its
    claim."""
    urgent: Callable[[float], bool] = lambda _: False
    """Whether, at this wall-clock time, it should run each second instead of each `every_s`."""
    close: Callable[[], Awaitable[None]] | None = None
    """Stops what it has left running, when the steward ends."""
