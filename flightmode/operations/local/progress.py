"""What an operation reports while it runs.  The caller decides how to show it."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from flightmode.model.progress import Progress, Timing


@dataclass(frozen=True, slots=True)
class Decided:
    """A node that carries out a request has taken its next decision."""

    passed_s: float
    """Since the request was made."""
    node: str
    why: str


@dataclass(frozen=True, slots=True)
class Caution:
    """Something that a person should see also when a program reads the result."""

    text: str


@dataclass(frozen=True, slots=True)
class Provisioned:
    """The machines are as flightmode.toml says, and the cluster is healthy."""

    steps: int
    timing: Timing
    status: dict[str, Any]
    without: tuple[str, ...] = ()
    """Nodes that are still lost."""


News = str | Progress | Decided | Caution | Provisioned
Report = Callable[[News], None]


def ignore(_: News) -> None:
    """The report of a caller that only wants the result."""
