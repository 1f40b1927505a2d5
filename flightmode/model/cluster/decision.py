"""A decision: its rule, its reason and its actions."""

from dataclasses import dataclass

from flightmode.model.cluster.action import Action
from flightmode.model.cluster.decision_memory import DecisionMemory


@dataclass(frozen=True, slots=True)
class Decision:
    """The result of `decide`."""

    rule: str
    """The stable name of the rule that applied: "leading: serve", "following: claim", …"""
    why: str
    """One sentence for a person at 3 a.m."""
    actions: tuple[Action, ...]
    """Run in this order. If an action fails, the rest are skipped, unless it concerns the witness."""
    memory: DecisionMemory
    wake_s: float
    """The delay until the next iteration, unless an event wakes the loop earlier."""
    problem: str | None = None
    """`CODE: text` when a person is needed."""
