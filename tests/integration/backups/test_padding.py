"""Padding fills a real server's segment, counts as no change, and spares logical consumers."""

import time
from dataclasses import replace

import pytest

from flightmode.backups.wal_archive import WalArchiveDuty
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.postgres.wal import gradual_segment_padding
from flightmode.postgres.wal.detect_idle_primary import IdleAwarePrimary
from flightmode.postgres.wal.waldump import SegmentReader
from simulator.memory.repository import MemoryArchive, MemoryRepository
from tests.integration.postgres_server import Machine, Node, need

pytestmark = pytest.mark.integration

_WHERE = "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint"


async def padded(primary: Node, ending: gradual_segment_padding.SegmentDeadline, size: int) -> int:
    """Pad with a clock that moves a step at each look, and return what is then free."""
    steps = iter(range(10**6))
    await gradual_segment_padding.pad_segment(
        primary.config, ending, lambda: ending.opened_s + next(steps) * gradual_segment_padding.STEP_S
    )
    async with local_connection(primary.config) as link:
        ((at,),) = await fetch_rows(link, _WHERE, within_s=60)
    return (ending.number + 1) * size - at


@pytest.mark.parametrize(
    "flavour", ["15", pytest.param("18", marks=pytest.mark.slow), pytest.param("19", marks=pytest.mark.slow)]
)
@pytest.mark.slow
async def test_a_segment_with_a_change_is_padded_and_the_next_one_rests(flavour: str) -> None:
    need(flavour)
    async with Machine(flavour) as machine:
        ams = await machine.primary(archive_every_s=60, parameters=(("wal_level", "logical"),))
        await machine.standby("fra", ams)
        await ams.sql("CREATE TABLE orders (id int) WITH (autovacuum_enabled = off)")
        server, now_s = IdleAwarePrimary(ams.config), time.time()
        written = await server.read_wal_position()
        assert written is not None
        size, reader = written.segment_bytes, SegmentReader(ams.config, machine.base / "read")
        repository = MemoryRepository()
        archive = MemoryArchive(repository, written.system_identifier, machine.base, time.time)
        keep = WalArchiveDuty(server, archive, reader, lambda: now_s)

        async def ending_after(seconds: float) -> gradual_segment_padding.SegmentDeadline | None:
            nonlocal now_s
            now_s += seconds
            await keep.work_without_etcd()
            return keep.ending

        for _ in range(3):
            await ending_after(60)
        await ams.sql("INSERT INTO orders VALUES (0)")
        await ending_after(60)
        assert await ending_after(1) is None
        await ams.sql("INSERT INTO orders VALUES (1)")
        ending = await ending_after(1)
        assert ending is not None
        assert ending.due_s - ending.opened_s == 55
        soon = replace(ending, due_s=ending.opened_s + 0.5)
        assert await padded(ams, soon, size) > size - 65536, "commits wait for no standby"

        await ams.server.set_sync_names(("fra",))
        await ams.until("fra counts", lambda seen: seen.find_replica("fra").sync_state == "quorum")
        await ams.sql("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")
        assert await padded(ams, soon, size) > size - 65536, "a consumer would get it"
        await ams.sql("SELECT pg_drop_replication_slot('cdc')")
        assert await padded(ams, replace(soon, number=soon.number - 1), size) > -65536

        await ams.sql("CREATE DATABASE shop")
        slot = "SELECT pg_create_logical_replication_slot('elsewhere', 'pgoutput')"
        async with local_connection(ams.config, database="shop") as shop:
            await fetch_rows(shop, slot, within_s=60)
        await ending_after(60)
        await ams.sql("INSERT INTO orders VALUES (2)")
        ending = await ending_after(1)
        assert ending is not None
        soon = replace(ending, due_s=ending.opened_s + 0.5)
        before = await server.read_wal_position()
        assert await padded(ams, soon, size) < size - 65536
        after = await server.read_wal_position()
        assert before is not None
        assert after is not None
        assert after.settled == before.settled is not None
        await ending_after(60)
        assert await ending_after(1) is None


@pytest.mark.slow
async def test_nothing_is_padded_while_the_database_postgres_takes_no_logins() -> None:
    """A connection that stays in template1 would make CREATE DATABASE fail."""
    need("15")
    async with Machine("15") as machine:
        ams = await machine.primary()
        await machine.standby("fra", ams)
        await ams.server.set_sync_names(("fra",))
        await ams.until("fra counts", lambda seen: seen.find_replica("fra").sync_state == "quorum")
        written = await IdleAwarePrimary(ams.config).read_wal_position()
        assert written is not None

        async def added(logins: str) -> int:
            async with local_connection(ams.config, database="template1") as link:
                await link.execute(f"ALTER DATABASE postgres ALLOW_CONNECTIONS {logins}")
                await link.execute("SELECT pg_switch_wal()")
                await link.execute("SELECT pg_logical_emit_message(true, 'test', 'a change')")
                ((at,),) = await fetch_rows(link, _WHERE, within_s=60)
            size = written.segment_bytes
            free = await padded(ams, gradual_segment_padding.SegmentDeadline(at // size, 0.0, 0.5), size)
            return size - at % size - free

        assert await added("false") < 65536 < await added("true")
