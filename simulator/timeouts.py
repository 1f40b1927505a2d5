"""Request timeouts that share one timer per caller.

Nearly every request is answered long before its timeout,
so separate timers would be most of a run's timers.
"""

from collections import deque
from collections.abc import Callable

from simulator.loop import VirtualLoop


class Patience[T]:
    """Waits equally long for each."""

    def __init__(
        self,
        loop: VirtualLoop,
        for_s: float,
        waits: Callable[[T], bool],
        give_up: Callable[[T], object],
    ) -> None:
        """`waits`: whether nobody has answered that yet."""
        self._loop = loop
        self._for_s = for_s
        self._waits = waits
        self._give_up = give_up
        self._asked: deque[tuple[float, T]] = deque()
        self._armed = False

    def begin(self, what: T) -> None:
        """It is asked now."""
        self._asked.append((self._loop.now_s + self._for_s, what))
        if not self._armed:
            self._armed = True
            self._loop.after(self._for_s, self._look)

    def _look(self) -> None:
        asked = self._asked
        while asked:
            ends_s, what = asked[0]
            if not self._waits(what):
                asked.popleft()
            elif ends_s > self._loop.now_s:
                self._loop.after(ends_s - self._loop.now_s, self._look)
                return
            else:
                asked.popleft()
                self._give_up(what)
        self._armed = False
