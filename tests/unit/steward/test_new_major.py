"""The duties end when the node's data gets another major version, and only then."""

import asyncio
from pathlib import Path

import pytest

from flightmode.steward import stop_on_major_change


async def test_the_work_is_cancelled_at_another_version(monkeypatch: pytest.MonkeyPatch) -> None:
    seen, forever = [15, None, 15, 18, 18], asyncio.ensure_future(asyncio.Event().wait())
    monkeypatch.setattr(stop_on_major_change, "EVERY_S", 0)
    monkeypatch.setattr(stop_on_major_change, "read_data_major", lambda _: seen.pop(0))

    async def work() -> None:
        await forever

    await stop_on_major_change.run_until_upgraded(Path(), 15, work())

    assert (seen, forever.cancelled()) == ([18], True)


async def test_a_failure_of_the_work_is_raised(tmp_path: Path) -> None:
    async def work() -> None:
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        await stop_on_major_change.run_until_upgraded(tmp_path, 15, work())
