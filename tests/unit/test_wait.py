"""The tests' own `until`: it returns what it saw, and its failure says what it saw last."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from tests.wait import until, until_blocking

Until = Callable[..., Awaitable[Any]]


async def _blocking(*args: Any, **options: Any) -> Any:
    return until_blocking(*args, **options)


both = pytest.mark.parametrize("wait", [until, _blocking], ids=["async", "blocking"])


@both
async def test_it_returns_the_first_result_that_fits(wait: Until) -> None:
    assert await wait(iter([0, None, 7, 8]).__next__) == 7
    assert await wait(iter([3, 2, 0]).__next__, equals=0) == 0
    assert await wait(iter([1, 2, 3]).__next__, holds=lambda n: n > 1) == 2


@both
async def test_a_failure_says_what_was_wanted_and_what_was_last_seen(wait: Until) -> None:
    with pytest.raises(AssertionError, match=r"0\.05 s: all have left; wanted: 0; last seen: 3$"):
        await wait(lambda: 3, "all have left", 0.05, equals=0)


@both
async def test_only_the_named_errors_mean_not_yet(wait: Until) -> None:
    def look() -> None:
        raise TimeoutError("of the look itself")

    with pytest.raises(AssertionError, match=r"last seen: TimeoutError\('of the look itself'\)"):
        await wait(look, "it answers", 0.05, not_yet=TimeoutError)
    with pytest.raises(TimeoutError, match="of the look itself"):
        await wait(look, not_yet=KeyError)


async def test_a_look_that_hangs_is_ended_at_the_deadline() -> None:
    with pytest.raises(AssertionError, match="no look has returned"):
        await until(asyncio.Event().wait, "it answers", 0.05)


async def test_a_result_that_nobody_awaits_does_not_count_as_true() -> None:
    with pytest.raises(TypeError, match="nobody awaits"):
        until_blocking(asyncio.get_running_loop().create_future)
