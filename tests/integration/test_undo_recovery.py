"""An undo halts a recovery and starts it again.  That works with whatever the WAL has around the halt."""

import time
from collections.abc import AsyncIterator

import pytest

from flightmode.model.backups.backup_archive import BackupKind
from tests.integration.mistakes import Shop, archiving, shop_on, store_wal
from tests.integration.postgres_replication_setup import promoted
from tests.integration.postgres_server import SMALL, Machine, need
from tests.integration.undo_one_restore_setup import DIGEST, LATER_SEGMENT, TABLES, Work, fill_and_back_up, work
from tests.integration.undo_setup import shop

__all__ = ["shop", "work"]

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture
async def machine() -> AsyncIterator[Machine]:
    need("15")
    async with Machine("15") as made:
        yield made


async def test_a_verbose_log_does_not_hide_the_halt(shop: Shop, work: Work) -> None:
    await shop.psql("ALTER SYSTEM SET log_error_verbosity = verbose")
    await fill_and_back_up(shop)
    before = await shop.psql(DIGEST.format("docs"))
    await shop.undo(await shop.mistake("UPDATE docs SET n = 0"))
    assert (await shop.psql(DIGEST.format("docs")), work.halts) == (before, 1)


async def test_mistakes_on_both_sides_of_a_failover_are_undone(machine: Machine, work: Work) -> None:
    ams = shop_on(await machine.primary())
    await ams.restoring.archive.prepare()
    fra = shop_on(await machine.standby("fra", ams.node), repository_of=ams.node)
    await ams.node.server.set_sync_names(("fra",))
    await fill_and_back_up(ams)
    await store_wal(ams, set())
    before = await ams.psql(DIGEST.format("docs"))
    mistakes = [await ams.mistake("UPDATE docs SET n = 0 WHERE id < 30")]
    await ams.node.server.set_sync_names(())
    await promoted(fra.node)
    await fra.node.server.set_sync_names(())
    await ams.psql("DELETE FROM docs", "SELECT pg_switch_wal()")
    await store_wal(ams, set())
    async with archiving(fra):
        mistakes.append(await fra.mistake("DELETE FROM docs WHERE id > 70"))
        await fra.psql(*LATER_SEGMENT, "CHECKPOINT")
        mistakes.append(await fra.mistake("UPDATE docs SET n = 1 WHERE id = 50"))
        for each in mistakes:
            await fra.undo(each)
    assert (await fra.psql(DIGEST.format("docs")), work.restores, work.halts) == (before, 3, 3)


async def test_a_prepared_transaction_that_spans_the_backup_is_undone(machine: Machine, work: Work) -> None:
    shop = shop_on(await machine.primary(parameters=(*SMALL, ("max_prepared_transactions", "2"))))
    await shop.restoring.archive.prepare()
    async with archiving(shop):
        await shop.psql(TABLES.format("pg_default"), "CREATE TABLE other (n int)")
        before, since_s = await shop.psql(DIGEST.format("docs")), time.time()
        await shop.psql("BEGIN; DELETE FROM docs WHERE id > 5; PREPARE TRANSACTION 'mistake'")
        await shop.restoring.archive.back_up(BackupKind.FULL)
        await shop.psql("BEGIN; TRUNCATE other; PREPARE TRANSACTION 'open'", *LATER_SEGMENT, "CHECKPOINT")
        await shop.psql("COMMIT PREPARED 'mistake'")
        found = (await shop.changes(since_s, table="docs")).transactions[-1]
        await shop.undo(found.id)
        assert (await shop.psql(DIGEST.format("docs")), work.restores, work.halts) == (before, 1, 0)


_PARTS = """
CREATE TABLE parts (id int PRIMARY KEY, body text) PARTITION BY RANGE (id);
CREATE TABLE low PARTITION OF parts FOR VALUES FROM (0) TO (10000);
CREATE TABLE mid PARTITION OF parts FOR VALUES FROM (10000) TO (20000);
CREATE TABLE high PARTITION OF parts FOR VALUES FROM (20000) TO (40000);
INSERT INTO parts SELECT n, repeat('x', 200) FROM generate_series(0, 29999) n;
CREATE UNLOGGED TABLE fleeting AS SELECT * FROM parts;
CREATE INDEX ON parts USING hash (id); CREATE INDEX ON parts USING brin (id);
CREATE INDEX ON parts USING gin ((ARRAY[id])); CREATE INDEX ON parts USING spgist (point(id, id))
"""


async def test_rewrites_after_the_halt_and_partitions_are_undone(shop: Shop, work: Work) -> None:
    await shop.psql(_PARTS, "CREATE DATABASE gone")
    await fill_and_back_up(shop)
    await shop.psql(
        "VACUUM FULL docs",
        "VACUUM FULL pg_class",
        "TRUNCATE bystander",
        "DROP DATABASE gone",
        "UPDATE mid SET body = 'y' WHERE id % 9 = 0",
        "DELETE FROM mid WHERE id > 18000",
        "VACUUM mid",
    )
    digests = [DIGEST.format(each) for each in ("docs", "parts")]
    before = await shop.psql(*digests)
    moves = "TRUNCATE high; UPDATE parts SET id = id + 30000 WHERE id < 50; UPDATE docs SET n = 0"
    await shop.undo(await shop.mistake(moves))
    assert (await shop.psql(*digests), work.restores, work.halts) == (before, 1, 1)
    assert int(await shop.psql("SELECT pg_relation_filenode('mid')")) in work.copies[0].blank_nodes
