"""Acts of which nobody knows what became: the answer is late, or never comes.

Whoever asks PostgreSQL or the fence for something hears that it is done, or why it is not.  Or it
hears nothing, and then it may have been done, may be done later, or never will be.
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
    """Of the PostgreSQL and the fence of one node."""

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
        """None: it is done and answered at once, as nearly always.

        `patience_s`: so long whoever asked waits for the answer.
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
