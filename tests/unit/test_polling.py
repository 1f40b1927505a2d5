"""When the shared wait loop tries, and when it gives up."""

import asyncio
from types import SimpleNamespace

import pytest

from flightmode.polling import Poll


@pytest.mark.parametrize(
    ("within_s", "takes_s", "late_try", "began_s"),
    [
        (5, 0, True, [0, 2, 4, 6]),
        (5, 0, False, [0, 2, 4]),
        (5, 2, True, [0, 4]),
        (5, 9, True, [0]),
        (0, 0, True, [0]),
        (0, 0, False, []),
    ],
)
async def test_the_tries_begin_at_these_times(
    within_s: float, takes_s: float, late_try: bool, began_s: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    passed_s, tries = [0.0], []

    async def sleep(seconds: float) -> None:
        passed_s.append(seconds)

    with monkeypatch.context() as patch:
        patch.setattr(asyncio, "sleep", sleep)
        async for _ in Poll(within_s, 2, late_try=late_try, now_s=lambda: sum(passed_s)):
            tries.append(sum(passed_s))
            passed_s.append(takes_s)
    assert tries == began_s


async def test_the_deadline_follows_a_clock_that_replaces_the_module_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """The simulator of the backups gives its virtual time to the restore's waits in this way."""
    tries: list[None] = []
    monkeypatch.setattr("flightmode.polling.time", SimpleNamespace(monotonic=lambda: 10.0 * len(tries)))
    async for each in Poll(30, 0):
        tries.append(each)
        assert len(tries) <= 3
    assert len(tries) == 3
