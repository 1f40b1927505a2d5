"""What an operation reports while it runs.  The caller decides how to show it."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from flightmode.model.hosts.provision_progress import ProvisionProgress, ProvisionTiming


@dataclass(frozen=True, slots=True)
class DecisionMade:
    """A node that carries out a request has taken its next decision."""

    passed_s: float
    """The time since the request was made."""
    node: str
    why: str


@dataclass(frozen=True, slots=True)
class Caution:
    """A message that the operator should see even if a program reads the output."""

    text: str


@dataclass(frozen=True, slots=True)
class Provisioned:
    """The machines are as flightmode.toml says, and the cluster is healthy."""

    steps: int
    timing: ProvisionTiming
    status: dict[str, Any]
    without: tuple[str, ...] = ()
    """Nodes that are still lost."""


News = str | ProvisionProgress | DecisionMade | Caution | Provisioned
Report = Callable[[News], None]


def ignore_progress(_: News) -> None:
    """A `Report` that discards all progress."""
