"""A restore removes what a killed one has left, and nothing of a running one."""

import asyncio
import os
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.errors import WitnessWalUnavailable
from flightmode.model.lsn import NOWHERE
from flightmode.operations.backups import fetch_witness_log as module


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
