"""Consumers of logical slots continue on a promoted standby. These tests use real servers."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import psycopg
import pytest
from structlog.testing import capture_logs

from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.wal.sync_standby_logical_slots import LogicalSlots, MirroredSlotsFile
from tests.integration.postgres_server import SMALL, Machine, Node
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]

LOGICAL = (*(each for each in SMALL if each[0] != "wal_level"), ("wal_level", "logical"))
CHANGES = "SELECT data FROM pg_logical_slot_get_changes(%s, NULL, NULL) WHERE data ~ 'INSERT'"


async def pair(machine: Machine) -> tuple[Node, Node]:
    """Start a primary whose slot `shop` has delivered one row, and then a standby."""
    ams = await machine.primary(parameters=LOGICAL)
    await ams.sql("CREATE TABLE rows (i int)")
    await ams.sql("SELECT pg_create_logical_replication_slot('shop', 'test_decoding')")
    await ams.sql("INSERT INTO rows VALUES (1)")
    assert len(await ams.sql(CHANGES, "shop")) == 1
    return ams, await machine.standby("fra", of=ams, parameters=LOGICAL)


async def replayed(ams: Node, fra: Node) -> None:
    ((reached,),) = await ams.sql("SELECT pg_current_wal_flush_lsn()::text")
    await fra.until("it has all of that", lambda seen: seen.replayed >= Lsn.parse(reached))


async def kept(node: Node, leader: str = "ams") -> list[str]:
    """Sync the standby's slots once, and return the names of those that survive a promotion."""
    found = await LogicalSlots(node.config).sync_slots_from_leader(leader)
    return [slot.name for slot in found]


@asynccontextmanager
async def leading(node: Node) -> AsyncIterator[None]:
    """Do the work of the leader's steward. A standby can't finish creating a slot without it."""

    async def look() -> None:
        while True:
            await LogicalSlots(node.config).read_leader_slots()
            await asyncio.sleep(0.2)

    looking = asyncio.create_task(look())
    try:
        yield
    finally:
        looking.cancel()
        await asyncio.gather(looking, return_exceptions=True)


async def until_kept(node: Node, leader: str = "ams") -> None:
    await until(lambda: kept(node, leader), "the slot is kept")


async def test_a_consumer_goes_on_where_it_was_after_a_failover(machine: Machine) -> None:
    ams, fra = await pair(machine)
    await until_kept(fra)
    await ams.sql("INSERT INTO rows VALUES (2)")
    assert len(await ams.sql(CHANGES, "shop")) == 1
    await ams.sql("VACUUM FULL pg_class")
    await ams.sql("INSERT INTO rows VALUES (3)")
    await replayed(ams, fra)
    assert await kept(fra) == ["shop"]
    await ams.stop()
    await fra.server.promote()
    await fra.until("it leads", lambda seen: seen.run.value == "primary")
    await fra.sql("INSERT INTO rows VALUES (4)")
    told = [row[0] for row in await fra.sql(CHANGES, "shop")]
    assert [text.rpartition(":")[2] for text in told] == ["3", "4"]


@pytest.mark.parametrize("machine", ["19"], indirect=True)
async def test_a_slot_that_has_raised_the_wal_level_by_itself_survives_a_failover(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", of=ams)
    await ams.sql("CREATE TABLE rows (i int)")
    await ams.sql("SELECT pg_create_logical_replication_slot('shop', 'test_decoding')")
    await replayed(ams, fra)

    async def is_kept() -> bool:
        await ams.sql(CHANGES, "shop")
        await fra.observe()
        return await kept(fra) == ["shop"]

    async with leading(ams):
        await until(is_kept, "the slot is kept")
    assert await fra.sql("SELECT name FROM pg_settings WHERE pending_restart") == []
    await ams.sql("VACUUM FULL pg_class")
    await ams.sql("INSERT INTO rows VALUES (1)")
    await replayed(ams, fra)
    await ams.stop()
    await fra.server.promote()
    await fra.until("it leads", lambda seen: seen.run.value == "primary")
    await fra.sql("INSERT INTO rows VALUES (2)")
    assert [text.rpartition(":")[2] for (text,) in await fra.sql(CHANGES, "shop")] == ["1", "2"]


async def test_the_old_primary_keeps_no_slot_that_the_new_one_lacks(machine: Machine) -> None:
    ams, fra = await pair(machine)
    assert [slot.name for slot in await LogicalSlots(ams.config).read_leader_slots()] == ["shop"]
    await replayed(ams, fra)
    await ams.stop()
    await fra.server.promote()
    await fra.until("it leads", lambda seen: seen.run.value == "primary")
    await fra.server.prepare_primary(("ams",))
    await fra.sql("SELECT pg_drop_replication_slot('shop')")
    await ams.start(PostgresRole.STANDBY, fra)
    await ams.until("it streams", lambda seen: bool(seen.receiver and seen.receiver.streaming))
    assert await kept(ams, "fra") == []
    assert await ams.sql("SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'shop'") == [(0,)]


async def test_a_slot_of_later_is_kept_as_soon_as_that_is_possible(machine: Machine) -> None:
    """From PostgreSQL 16 on, the standby creates the slot. Before, its next start copies it."""
    ams, fra = await pair(machine)
    await ams.sql("SELECT pg_create_logical_replication_slot('late', 'test_decoding')")
    await ams.sql("INSERT INTO rows VALUES (2)")
    await replayed(ams, fra)
    if ams.config.pg_major < 16:
        await until_kept(fra)
        assert await kept(fra) == ["shop"]
        await fra.stop()
        await fra.start(PostgresRole.STANDBY, ams)

    async def both() -> bool:
        await ams.sql(CHANGES, "late")
        await replayed(ams, fra)
        return await kept(fra) == ["late", "shop"]

    async with leading(ams):
        await until(both, "both are kept")


async def promote(fra: Node, *skipped: int) -> None:
    await fra.server.promote(skipped)
    await fra.until("it leads", lambda seen: seen.run.value == "primary")


async def delivered(node: Node, slot: str) -> list[str] | None:
    """Return the rows that the slot's consumer gets, or None if it gets an error instead."""
    try:
        return [text.rpartition(":")[2] for (text,) in await node.sql(CHANGES, slot)]
    except psycopg.errors.UndefinedObject:
        return None


async def test_a_copy_that_is_ahead_of_its_consumer_does_not_survive(machine: Machine) -> None:
    """From PostgreSQL 16 on, `slow` would get row 4 and miss rows 2 and 3."""
    ams, fra = await pair(machine)
    creates = ams.config.pg_major >= 16
    for name in ("slow", "quick", "older"):
        await ams.sql("SELECT pg_create_logical_replication_slot(%s, 'test_decoding')", name)
    await ams.sql("INSERT INTO rows VALUES (2)")
    await replayed(ams, fra)
    async with leading(ams):
        if creates:
            # An older release created its copies under their real names.
            await fra.sql("SELECT pg_create_logical_replication_slot('older', 'test_decoding')")
            MirroredSlotsFile(fra.config).write({**MirroredSlotsFile(fra.config).read(), "older": None})
        await kept(fra)
    await ams.sql("INSERT INTO rows VALUES (3)")
    assert await delivered(ams, "quick") == ["2", "3"]
    await replayed(ams, fra)
    await kept(fra)
    await ams.stop()
    await promote(fra)
    await fra.sql("INSERT INTO rows VALUES (4)")
    assert await delivered(fra, "slow") is None
    assert await delivered(fra, "older") is None
    assert await delivered(fra, "quick") == (["4"] if creates else None)
    assert await delivered(fra, "shop") == ["2", "3", "4"]

    with capture_logs() as logs:
        left = await LogicalSlots(fra.config).read_leader_slots()
    assert sorted(each["slot"] for each in logs) == (["older", "slow"] if creates else [])
    everything = "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' ORDER BY 1"
    assert await fra.sql(everything) == [(slot.name,) for slot in left]


async def test_a_forced_promotion_drops_a_copy_beyond_the_end_of_its_wal(machine: Machine) -> None:
    """Otherwise the consumer would miss the new leader's first commits."""
    ams, fra = await pair(machine)
    await fra.stop()
    await ams.sql("INSERT INTO rows SELECT generate_series(2, 5000)")
    await ams.sql("SELECT pg_create_logical_replication_slot('late', 'test_decoding')")
    await ams.sql("CHECKPOINT")
    # This copies the slots.  ams is lost before fra can stream from it.
    await fra.server.write_start_config(PostgresRole.STANDBY, following="ams", admit=True)
    await ams.stop()
    await fra.start(PostgresRole.STANDBY)
    assert await fra.sql("SELECT 1 FROM pg_replication_slots WHERE slot_name = 'late'")
    await promote(fra, 2)
    await fra.sql("INSERT INTO rows VALUES (0)")
    assert (await delivered(fra, "late"), await delivered(fra, "shop")) == (None, ["0"])
