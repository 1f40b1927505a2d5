"""A migration that has its hold stops when its deploy falls silent, because another machine will repeat it."""

import os
from pathlib import Path

import pytest

from flightmode.parts.app.migration import lease
from flightmode.parts.app.migration.events import GuardSettings
from flightmode.parts.app.migration.guard import MigrationGuard


@pytest.mark.parametrize(
    ("is_granted", "is_renewed", "step_s", "status"),
    [(True, False, 10, 1), (True, True, 10, 7), (False, False, 10, 7), (True, True, 25, 1)],
    ids=["silent", "renewed", "without a hold", "paused"],
)
async def test_only_a_silence_by_the_servers_clock_stops_a_migration_and_only_with_a_hold(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_granted: bool, is_renewed: bool, step_s: int, status: int
) -> None:
    monkeypatch.setattr(lease, "_POLL_S", 0.01)
    events, grant, lock = (tmp_path / name for name in ("events", "grant", "owner"))
    grant.write_text("1")
    lock.touch()
    settings = GuardSettings("127.0.0.1", 1, 2.0, "", True, str(events), str(grant), str(lock))
    guard = MigrationGuard(settings, {"DATABASE_URL": ""})
    now_s = 0

    async def advance_clock() -> float:
        nonlocal now_s
        now_s += step_s
        if is_renewed:
            os.utime(lock, (now_s, now_s))
        return now_s

    monkeypatch.setattr(guard._watch, "read_clock_s", advance_clock)
    if is_granted:
        await guard._hold.acquire("session", ["drops a column"])
    assert await guard._run_until_abandoned(["/bin/sh", "-c", "/bin/sleep 1; exit 7"], {}) == status
