"""A migration that has its hold stops when its deploy falls silent, because another machine will repeat it."""

import asyncio
from pathlib import Path

import pytest

from flightmode.parts.app.migration import hold
from flightmode.parts.app.migration.events import GuardSettings
from flightmode.parts.app.migration.guard import MigrationGuard


@pytest.mark.parametrize(("is_granted", "is_renewed", "status"), [(True, False, 1), (True, True, 7), (False, False, 7)])
async def test_only_a_silent_deploy_stops_a_migration_and_only_after_a_grant(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_granted: bool, is_renewed: bool, status: int
) -> None:
    monkeypatch.setattr(hold, "_ABANDONED_S", 0.5)
    events, grant, lock = (tmp_path / name for name in ("events", "grant", "owner"))
    grant.write_text("1")
    lock.touch()
    settings = GuardSettings("127.0.0.1", 1, 2.0, "", True, str(events), str(grant), str(lock))
    guard = MigrationGuard(settings, {"DATABASE_URL": ""})
    if is_granted:
        await guard._hold.acquire("session", ["drops a column"])
    running = asyncio.create_task(guard._run_until_abandoned(["/bin/sh", "-c", "/bin/sleep 1.5; exit 7"], {}))
    while not running.done():
        if is_renewed:
            lock.touch()
        await asyncio.wait([running], timeout=0.02)
    assert running.result() == status
