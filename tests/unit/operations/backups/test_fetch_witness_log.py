"""A restore reads older logs.  It removes what a killed one has left, and nothing of a running one."""

import asyncio
import os
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.backup.restore_plan import WitnessRange, plan_restore
from flightmode.errors import RequestRefused, WitnessWalUnavailable
from flightmode.model.lsn import NOWHERE, Lsn
from flightmode.model.witness_wal import FetchedWal, FetchedWalEnd, ListedLog
from flightmode.operations.backups import fetch_witness_log as module
from flightmode.operations.backups.continue_with_witness import WitnessInquiry
from tests.unit.backup.test_witness_continuation import stored
from tests.unit.steward.backups.fake_restore import SIZE, name_of


async def test_only_an_abandoned_directory_is_removed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    async def fetch(_source: object, _secrets: object, into: Path, _begin: object) -> Mock:
        await asyncio.to_thread(into.mkdir)
        return Mock(system_identifier="another")

    monkeypatch.setattr(module, "_ON_DISK", str(tmp_path))
    monkeypatch.setattr(module, "fetch_wal", fetch)
    killed, link, other = (tmp_path / name for name in ("flightmode-witness-a", "flightmode-witness-b", "other"))
    for each in (killed, other):
        each.mkdir()
        (each / "secret-0").touch()
    link.symlink_to(other)
    config = Mock(uid=os.geteuid(), gid=os.getegid())
    fetchers = [module.WitnessLogFetcher(config, [()], AsyncMock(return_value=["x"]), 5.0) for _ in range(2)]
    for fetcher in fetchers:
        with pytest.raises(WitnessWalUnavailable, match="another cluster's"):
            await fetcher.fetch_log("1", NOWHERE)
    assert not killed.exists()
    assert (other / "secret-0").exists()
    assert len(await asyncio.to_thread(lambda: [*tmp_path.glob("*/wal")])) == 2
    for fetcher in fetchers:
        fetcher.remove_fetched()


@pytest.mark.parametrize(("held", "taken"), [((1, 3, 4), {2, 5}), ((1,), {2, 3})], ids=["filled", "open"])
async def test_an_older_log_before_a_hole_is_restored(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, held: tuple[int, ...], taken: set[int]
) -> None:
    async def fetch(source: list[str], _secrets: object, into: Path, _begin: object) -> FetchedWal:
        numbers = (2, 3) if source == ["--log", "7"] else (5,)
        await asyncio.to_thread(into.mkdir)
        for each in numbers:
            (into / name_of(each)).write_text(str(each))
        return FetchedWal("1", 1, 1, SIZE, Lsn(numbers[0] * SIZE), Lsn(numbers[-1] * SIZE + 100))

    listed = [ListedLog(7, "1", 1, Lsn(2 * SIZE), Lsn(3 * SIZE + 100))]
    monkeypatch.setattr(module, "_ON_DISK", str(tmp_path))
    monkeypatch.setattr(module, "fetch_wal", fetch)
    monkeypatch.setattr(module, "list_logs", AsyncMock(return_value=listed))
    monkeypatch.setattr(module, "read_wal_end", AsyncMock(side_effect=lambda *given: FetchedWalEnd(given[2].end, None)))
    config, catalog = Mock(uid=os.geteuid(), gid=os.getegid()), stored(*held)
    fetcher = module.WitnessLogFetcher(config, [()], AsyncMock(return_value=["x"]), 5.0)
    recovery, is_open = plan_restore(catalog, None), 5 not in taken
    if is_open:
        with pytest.raises(RequestRefused, match="--drop-commits"):
            await WitnessInquiry(fetcher, print, may_drop_commits=False).extend_plan(catalog, recovery)
    longer = await WitnessInquiry(fetcher, print, may_drop_commits=is_open).extend_plan(catalog, recovery)
    assert longer is not None
    assert longer.witness == WitnessRange(frozenset(taken), Lsn(max(taken) * SIZE + 100))
    await fetcher.copy_segment(name_of(2), tmp_path / "segment")
    assert (tmp_path / "segment").read_text() == "2"
    fetcher.remove_fetched()
