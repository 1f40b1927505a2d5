"""A finding: one thing that the next failover lacks."""

from dataclasses import dataclass
from enum import StrEnum


class Level(StrEnum):
    """How much it matters; without a finding of either level a cluster is green."""

    ALARM = "alarm"
    """Customers are affected now, or would be as soon as one more thing fails."""
    WARNING = "warning"
    """It costs something later, or with the next failure."""


@dataclass(frozen=True, slots=True)
class Finding:
    """One thing that is not as the next failover needs it."""

    level: Level
    code: str
    """Stable; docs/reference/errors.md has a line for each."""
    what: str
    """A sentence for a person."""
    remedy: str
    """The command to type next."""
    node: str | None = None
    """Which node it is about, and where the command is typed; None: the whole cluster."""
    hurts: bool = False
    """Whether it is evidence that customers are hurt now."""
    blinds: bool = False
    """Whether it leaves unknown what some customers get."""
