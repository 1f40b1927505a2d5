"""`retrying`: repeats a transaction, but only if it is known not to have committed."""

import asyncio
import functools
import inspect
import random
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, ParamSpec, Protocol, TypeVar, overload

from flightmode_client.connections import close_django, connections_of, in_transaction
from flightmode_client.durations import Duration, seconds
from flightmode_client.errors import IN_DOUBT, ROLLED_BACK, is_duplicate, trouble_of
from flightmode_client.log import Warnings

P = ParamSpec("P")
T = TypeVar("T")
Check = Callable[..., bool] | Callable[..., Awaitable[bool]]

LONGEST_PAUSE_S = 2.0
_nested: ContextVar[bool] = ContextVar("nested", default=False)


class _Unchecked(Protocol):
    def __call__(self, function: Callable[P, T], /) -> Callable[P, T]: ...


class _Checked(Protocol):
    @overload
    def __call__(
        self, function: Callable[P, Coroutine[Any, Any, T]], /
    ) -> Callable[P, Coroutine[Any, Any, T | None]]: ...

    @overload
    def __call__(self, function: Callable[P, T], /) -> Callable[P, T | None]: ...


@overload
def retrying(*, attempts: int = 5, pause: Duration = "50ms") -> _Unchecked: ...


@overload
def retrying(*, committed: Check, attempts: int = 5, pause: Duration = "50ms") -> _Checked: ...


def retrying(*, committed: Check | None = None, attempts: int = 5, pause: Duration = "50ms") -> Any:
    """Repeat a function with one transaction after a failover, a conflict or a deadlock.

    `committed`: gets the function's arguments if the outcome is unknown, and returns whether the
    transaction committed.  If so, the call returns None.  Without it, that error is raised.
    `attempts`: how often the function runs at most.
    `pause`: the longest first pause.  It doubles with each attempt, up to two seconds.
    """
    if attempts < 1:
        raise ValueError(f"attempts is {attempts}, but it must be at least 1")
    pause_s = seconds("pause", pause)

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        name = getattr(function, "__qualname__", type(function).__qualname__)
        # Django's `sync_to_async` makes an object with an async `__call__`.
        is_async = any(map(inspect.iscoroutinefunction, (function, type(function).__call__)))
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"{name} is a generator, which can't be repeated")
        if inspect.iscoroutinefunction(committed) and not is_async:
            raise TypeError(f"{name} is not async, so `committed` can't be async")
        rule = _Rule(function, committed, attempts, pause_s, Warnings(name))

        def plain(*args: Any, **kwargs: Any) -> Any:
            run = _Run(rule, args, kwargs)
            token = _nested.set(True)
            try:
                return _repeat(run)
            finally:
                _nested.reset(token)

        async def awaited(*args: Any, **kwargs: Any) -> Any:
            run = _Run(rule, args, kwargs)
            token = _nested.set(True)
            try:
                return await _repeat_async(run)
            finally:
                _nested.reset(token)

        return functools.wraps(function)(awaited if is_async else plain)

    return decorate


def choose_pause_s(first_s: float, attempt: int) -> float:
    """Return a random pause after this attempt, so that rivals don't meet again."""
    longest_s = min(first_s * 2 ** min(attempt - 1, 30), LONGEST_PAUSE_S)
    return random.uniform(longest_s / 2, longest_s)


@dataclass(frozen=True)
class _Rule:
    function: Callable[..., Any]
    committed: Callable[..., Any] | None
    attempts: int
    pause_s: float
    warnings: Warnings


class _Run:
    """The decisions of one call, which plain and async functions share."""

    def __init__(self, rule: _Rule, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        self._rule, self._args, self._kwargs = rule, args, kwargs
        self.guard = rule.warnings.instead_of_raising
        self._attempt = 0
        self._was_in_doubt = False
        self._is_nested = _nested.get()
        self._is_inner = self._in_transaction()

    def attempt(self) -> Any:
        self._attempt += 1
        return self._rule.function(*self._args, **self._kwargs)

    def ask(self) -> Any:
        assert self._rule.committed is not None
        return self._rule.committed(*self._args, **self._kwargs)

    def must_ask(self, error: Exception) -> bool:
        """Return whether the caller's check has to say if the transaction committed."""
        if self._rule.committed is None or self._is_nested or self._is_inner:
            return False
        # The first commit can arrive after the check.  Then the repeat violates the key.
        if self._was_in_doubt and is_duplicate(error):
            return True
        is_in_doubt = trouble_of(error) in IN_DOUBT
        self._was_in_doubt |= is_in_doubt
        # In a transaction that is still open, the check could see rows that are not committed.
        return is_in_doubt and not self._in_transaction()

    def pause_s(self, error: Exception, *, is_undone: bool) -> float | None:
        """Return the pause before the next attempt, or None if the error must be raised."""
        trouble = trouble_of(error)
        is_safe = trouble in ROLLED_BACK or (is_undone and trouble in IN_DOUBT)
        if not is_safe or self._is_nested or self._attempt >= self._rule.attempts:
            return None
        if self._is_inner or self._in_transaction():
            why = "a transaction is open around it; put `retrying` around the whole transaction"
            self._rule.warnings.warn("not repeated", why)
            return None
        return choose_pause_s(self._rule.pause_s, self._attempt)

    def _in_transaction(self) -> bool:
        found = True
        with self.guard("can't see whether a transaction is open"):
            found = in_transaction(connections_of(self._rule.function, self._args, self._kwargs))
        return found


_NO_ANSWER = "`committed` failed, so the outcome stays unknown"


def _strictly(answer: object) -> bool:
    """Refuse a row, a query or a forgotten `return`: a wrong guess would lose or double work."""
    if not isinstance(answer, bool):
        raise TypeError(f"it must return True or False, not a {type(answer).__qualname__}")
    return answer


def _repeat(run: _Run) -> Any:
    while True:
        try:
            return run.attempt()
        except Exception as error:
            answer = None
            if run.must_ask(error):
                with run.guard(_NO_ANSWER):
                    close_django(only_failed=True)
                    answer = _strictly(run.ask())
            if answer:
                return None
            if (pause_s := run.pause_s(error, is_undone=answer is False)) is None:
                raise
        time.sleep(pause_s)


async def _repeat_async(run: _Run) -> Any:
    while True:
        try:
            return await run.attempt()
        except Exception as error:
            answer = None
            if run.must_ask(error):
                with run.guard(_NO_ANSWER):
                    asked = run.ask()
                    answer = _strictly(await asked if inspect.isawaitable(asked) else asked)
            if answer:
                return None
            if (pause_s := run.pause_s(error, is_undone=answer is False)) is None:
                raise
        await asyncio.sleep(pause_s)
