"""The agent's probes end no WAL segment on a real server, and a change does."""

import time

import pytest

from flightmode.backups.wal_archive import WalArchiveDuty
from flightmode.postgres.sql import queries
from flightmode.postgres.wal.detect_idle_primary import IdleAwarePrimary
from flightmode.postgres.wal.waldump import SegmentReader
from simulator.memory.repository import MemoryArchive, MemoryRepository
from tests.integration.postgres_server import Machine, need

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.mark.parametrize(
    "flavour", ["15", pytest.param("18", marks=pytest.mark.slow), pytest.param("19", marks=pytest.mark.slow)]
)
async def test_only_a_change_ends_a_segment(flavour: str) -> None:
    need(flavour)
    async with Machine(flavour) as machine:
        primary = await machine.primary(archive_every_s=60)
        assert await primary.sql("SHOW archive_timeout") == [("1h",)]
        await primary.sql("CREATE TABLE orders (id int) WITH (autovacuum_enabled = off)")
        config, repository, now_s = primary.config, MemoryRepository(), time.time()
        server, reader = IdleAwarePrimary(config), SegmentReader(config, machine.base / "read")
        written = await server.read_wal_position()
        assert written is not None
        archive = MemoryArchive(repository, written.system_identifier, machine.base, time.time)
        keep = WalArchiveDuty(server, archive, reader, lambda: now_s)

        async def stored_within(minutes: int) -> int:
            nonlocal now_s
            before = len(repository.stored)
            for _ in range(minutes):
                now_s += 60
                await primary.sql(queries.PROBE)
                await keep.work_without_etcd()
            return len(repository.stored) - before

        await stored_within(3)
        await primary.sql("CHECKPOINT")
        await primary.sql("SELECT * FROM orders")
        assert await stored_within(4) == 0
        await primary.sql("INSERT INTO orders VALUES (1)")
        assert await stored_within(1) == 1
        assert await stored_within(3) == 0
