"""How tests wait: for a condition, and long enough that a busy machine can't fail them.

    await until(node.answers, "PostgreSQL answers")
    until_blocking(lambda: stage.sql(COUNT), "the session has ended", equals=0)

To show that the product does not wait for one of its timeouts, set that timeout to `NEVER_S` and
see the call return. To assert a limit of real time, use `also_timed` or the mark `timing`.
"""

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any, Final

import pytest

WAIT_S: Final = 60
"""The deadline for anything that a test expects to happen."""
NEVER_S: Final = 600
"""A timeout or a sleep that must not end while a test waits."""

_UNSET: Final = object()
Errors = type[Exception] | tuple[type[Exception], ...]


async def until(
    look: Callable[[], Any],
    what: str = "the condition holds",
    within_s: float = WAIT_S,
    *,
    holds: Callable[[Any], object] = bool,
    equals: object = _UNSET,
    not_yet: Errors = (),
) -> Any:
    """Call `look`, which may be async, until its result is true. Return that result.

    `holds` or `equals` judge the result instead, so that a failure shows the value itself.
    `not_yet`: errors of `look` that only mean "look again".
    Raises AssertionError after `within_s`, also if `look` hangs.
    """
    wait = _Wait(what, within_s, holds, equals)
    deadline = asyncio.timeout(within_s)
    try:
        async with deadline:
            while True:
                try:
                    seen = look()
                    seen = await seen if inspect.isawaitable(seen) else seen
                except not_yet as error:
                    wait.last_seen = error
                else:
                    if wait.is_over(seen):
                        return seen
                await asyncio.sleep(wait.pause_s())
    except TimeoutError:
        if not deadline.expired():
            raise
        raise wait.failure() from None


def until_blocking(
    look: Callable[[], Any],
    what: str = "the condition holds",
    within_s: float = WAIT_S,
    *,
    holds: Callable[[Any], object] = bool,
    equals: object = _UNSET,
    not_yet: Errors = (),
) -> Any:
    """`until` for code without an event loop. It can't interrupt a `look` that hangs."""
    wait = _Wait(what, within_s, holds, equals)
    while True:
        try:
            seen = look()
        except not_yet as error:
            wait.last_seen = error
        else:
            if wait.is_over(seen):
                return seen
        if wait.elapsed_s() > within_s:
            raise wait.failure()
        time.sleep(wait.pause_s())


def also_timed(limit_s: float) -> pytest.MarkDecorator:
    """Run a test twice, with the argument `limit_s`.

    The first run checks the outcome with a generous limit. The second has the real limit and the
    mark `timing`, so it runs alone.
    """
    timed = pytest.param(limit_s, id="timed", marks=pytest.mark.timing)
    return pytest.mark.parametrize("limit_s", [pytest.param(WAIT_S, id="untimed"), timed])


class _Wait:
    """The state of one wait."""

    def __init__(self, what: str, within_s: float, holds: Callable[[Any], object], equals: object) -> None:
        self._what, self._within_s, self._holds, self._equals = what, within_s, holds, equals
        self._began_s = time.monotonic()
        self.last_seen: object = _UNSET

    def is_over(self, seen: object) -> bool:
        if inspect.isawaitable(seen):
            raise TypeError(f"{self._what}: nobody awaits {seen!r}, so it would count as true")
        self.last_seen = seen
        return bool(self._holds(seen) if self._equals is _UNSET else seen == self._equals)

    def elapsed_s(self) -> float:
        return time.monotonic() - self._began_s

    def pause_s(self) -> float:
        """A twentieth of the wait so far: short waits end promptly, and long ones cost little."""
        return min(max(self.elapsed_s() / 20, 0.005), 0.5)

    def failure(self) -> AssertionError:
        seen = "no look has returned" if self.last_seen is _UNSET else repr(self.last_seen)
        wanted = "" if self._equals is _UNSET else f"; wanted: {self._equals!r}"
        return AssertionError(f"not within {self._within_s:g} s: {self._what}{wanted}; last seen: {seen}")
