"""Simulates actions with an unknown outcome, whose answer is late or never comes.

A call to PostgreSQL or the fence usually returns success or an error.  If it returns nothing, the
action may have happened, may happen later, or may never happen.
"""

from dataclasses import dataclass
from random import Random

AT_ONCE_S = 0.0


@dataclass(frozen=True, slots=True)
class Fate:
    """What becomes of one act."""

    done_s: float | None
    """How long after it was asked for it is carried out; None: never."""
    heard_s: float | None = None
    """How long after that the answer comes; None: it is lost."""


class Answers:
    """Decides which answers of one node's PostgreSQL and fence are lost."""

    def __init__(self, dice: Random) -> None:
        self._dice = dice
        self.lost = 0.0
        """The chance that an act is not answered as it should be."""
        self._next: dict[str, float] = {}

    def lose_next(self, act: str, later_s: float) -> None:
        """The next such act is not answered; it is done so much later, or never when negative."""
        self._next[act] = later_s

    def lose_no_more(self) -> None:
        self.lost = 0.0
        self._next.clear()

    def fate(self, act: str, patience_s: float) -> Fate | None:
        """Draw an action's fate.  None, the usual case, means that it is done and answered at once.

        `patience_s` is how long the caller waits for the answer.
        """
        if act in self._next:
            later_s = self._next.pop(act)
            return Fate(None if later_s < 0 else later_s)
        if not self.lost or self._dice.random() >= self.lost:
            return None
        dice = self._dice
        return dice.choice(
            (
                Fate(dice.uniform(0.0, patience_s / 2), dice.uniform(0.0, patience_s / 2)),
                Fate(AT_ONCE_S),
                Fate(dice.uniform(0.0, 3 * patience_s)),
                Fate(None),
            )
        )
