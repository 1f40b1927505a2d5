"""A simulated machine, which can lose power or stand still, and has its own clocks.

All of its future work is scheduled with `later`.  None of it runs after a power loss, and all of it
waits while the machine stands still.
"""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Any

from simulator.loop import VirtualLoop

WALL_S = 1_800_000_000.0
"""Unix time when the simulation begins."""


class Host:
    """One machine of the cluster."""

    def __init__(self, name: str, loop: VirtualLoop, dice: Random) -> None:
        self.name = name
        self.loop = loop
        self.life = 0
        """Counts boots: what was to happen in an earlier one does not."""
        self.up = True
        self.frozen = False
        self.stalled = False
        """Its disk answers nothing."""
        self._dice = dice
        self._waiting: list[tuple[int, Callable[..., object], tuple[Any, ...]]] = []
        self._thawed: asyncio.Future[None] | None = None
        self._frozen_at_s = 0.0
        self.clock = HostClock(loop, dice)

    def later(self, delay_s: float, act: Callable[..., object], *args: Any) -> None:
        """Run `act` after `delay_s`, unless the machine loses power before that."""
        self.loop.after(delay_s, self._fire, self.life, act, args)

    def _fire(self, life: int, act: Callable[..., object], args: tuple[Any, ...]) -> None:
        if life != self.life:
            return
        if self.frozen:
            self._waiting.append((life, act, args))
        else:
            act(*args)

    async def awake(self) -> None:
        """Until the machine moves."""
        while self.frozen:
            if self._thawed is None:
                self._thawed = self.loop.create_future()
            await asyncio.shield(self._thawed)

    def freeze(self, *, clock_stands: bool) -> None:
        """Stand still: nothing runs, what arrives waits.

        `clock_stands`: CLOCK_BOOTTIME does not count the time, unix time does.
        """
        self.frozen = True
        self._frozen_at_s = self.loop.time()
        if clock_stands:
            self.clock.stand()

    def stood_s(self) -> float:
        """For how long it has stood still."""
        return self.loop.time() - self._frozen_at_s

    def thaw(self) -> None:
        """Go on."""
        if not self.frozen:
            return
        self.frozen = False
        self.clock.go_on()
        if self._thawed is not None:
            self._thawed.set_result(None)
            self._thawed = None
        waiting, self._waiting = self._waiting, []
        for life, act, args in waiting:
            self.loop.call_soon(self._fire, life, act, args)

    def power_off(self) -> None:
        """Everything that ran is gone in this instant."""
        self.thaw()
        self.up = False
        self.life += 1

    def power_on(self) -> None:
        self.up = True
        self.clock.boot()


class HostClock:
    """The machine's two clocks; a `Clock` of the agent."""

    def __init__(self, loop: VirtualLoop, dice: Random) -> None:
        self._loop = loop
        self._dice = dice
        self._rate = self._pace = 1.0
        self.wall_off_s = 0.0
        self.boot()

    @property
    def rate(self) -> float:
        """How fast this machine's clocks go; the margin of a permission covers a little of it."""
        return self._rate

    @rate.setter
    def rate(self, rate: float) -> None:
        self._rate = self._pace = rate

    def boot(self) -> None:
        """CLOCK_BOOTTIME starts over."""
        self._pace = self._rate
        self._began_s = self._loop.time()
        self._base_s = self._dice.uniform(1.0, 100.0)

    def now_s(self) -> float:
        return self._base_s + (self._loop.now_s - self._began_s) * self._pace

    def wall_s(self) -> float:
        return WALL_S + self._loop.now_s + self.wall_off_s

    @property
    def apart_s(self) -> float:
        """How far the wall clock is ahead of CLOCK_BOOTTIME."""
        return self.wall_s() - self.now_s()

    def stand(self) -> None:
        """CLOCK_BOOTTIME counts no more.  What still reads it sees when the machine goes on."""
        self._base_s, self._began_s, self._pace = self.now_s(), self._loop.now_s, 0.0

    def go_on(self) -> None:
        """It counts again."""
        if not self._pace:
            self._began_s, self._pace = self._loop.now_s, self._rate

    def until_s(self, at_s: float) -> float:
        """How long (by the simulation) until this clock's CLOCK_BOOTTIME shows `at_s`."""
        return max(0.0, (at_s - self.now_s()) / self.rate)
