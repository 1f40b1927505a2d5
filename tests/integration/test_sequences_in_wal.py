"""The WAL and the files of each PostgreSQL version show how far its sequences have got."""

import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from chaos.programs import bin_dir
from flightmode.model.backups.backup_archive import segment_in_history
from flightmode.parts.undo.operations.find_wal_transactions import PrimaryWal
from flightmode.postgres.restore import sequence_files
from flightmode.postgres.restore.used_ids import list_logged_ids, list_stored_ids, plan_sequence_values
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.wal.sequence_records import SequenceReader
from flightmode.postgres.wal.table_name_history import CatalogHistory
from flightmode.postgres.wal.wal_scan import WalScan, copy_segment
from tests.integration.mistakes import Shop, shop_on
from tests.integration.postgres_server import FLAVOURS, Flavour, Machine, need

pytestmark = [pytest.mark.integration, pytest.mark.slow]

LATER = (
    "CHECKPOINT",
    "INSERT INTO dropped SELECT FROM generate_series(1, 100)",
    "DROP TABLE dropped, remade",
    "CREATE TABLE remade (id serial)",
    "INSERT INTO remade SELECT FROM generate_series(1, 200)",
    "DROP TABLE remade",
    "SELECT setval('set_back_id_seq', 300), setval('set_back_id_seq', 1)",
)


@pytest.fixture(
    params=[pytest.param(major, marks=[] if major == "15" else pytest.mark.slow) for major in ("14", *FLAVOURS)]
)
async def shop(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Shop]:
    """This includes PostgreSQL 14, whose pg_waldump and page images differ."""
    monkeypatch.setitem(FLAVOURS, "14", Flavour(14, bin_dir("postgresql-14"), tls=False))
    need(request.param)
    async with Machine(request.param) as machine:
        yield shop_on(await machine.primary())


async def read_wal(shop: Shop, reader: SequenceReader) -> None:
    config, server = shop.node.config, shop.restoring.server
    written = await server.read_wal_position()
    assert written is not None
    size = written.segment_bytes

    async def provide(number: int, into: Path) -> None:
        segment = segment_in_history(written.history, number, size)
        assert copy_segment(config, server.wal / segment.file_name(size), into, segment.start_lsn(size))

    room = config.data_dir.with_name("scan")
    durable_file_operations.create_empty_directory(config, room)
    scan = WalScan(config, room, size, reader, provide, lambda _: None)
    await scan.read_segments(reader.position // size, written.position)
    assert scan.holes == []


@pytest.mark.parametrize("compression", ["on", pytest.param("off", marks=pytest.mark.slow)])
async def test_the_wal_knows_sequences_that_are_gone_or_set_back(shop: Shop, compression: str) -> None:
    config = shop.node.config
    tables = (f"CREATE TABLE {name} (id serial)" for name in ("dropped", "remade", "set_back", "quiet"))
    await shop.psql(*tables, "CHECKPOINT")
    sequences = await sequence_files.list_sequences(config, "postgres")
    positions = await sequence_files.read_positions(config, sequences)
    written = await shop.restoring.server.read_wal_position()
    assert written is not None
    await shop.psql(f"SET wal_compression = {compression}", *LATER)
    reader = SequenceReader(CatalogHistory(config.pg_major), written.position)
    await read_wal(shop, reader)
    values = plan_sequence_values(positions, list_logged_ids(reader, sequences))
    assert {sequence.name[2]: value for sequence, value in values.items()} == {
        b"dropped_id_seq": 132,
        b"remade_id_seq": 231,
        b"set_back_id_seq": 300,
    }


async def test_a_damaged_file_hides_no_other_sequence(shop: Shop) -> None:
    config = shop.node.config
    await shop.psql("CREATE SEQUENCE a; CREATE SEQUENCE b", "SELECT setval('a', 7), setval('b', 7)", "CHECKPOINT")
    damaged, whole = await sequence_files.list_sequences(config, "postgres")
    (config.data_dir / damaged.path).write_bytes(bytes(range(256)) * 32)
    uses = list_stored_ids(await sequence_files.read_positions(config, (damaged, whole)))
    assert [(use.name, use.values) for use in uses] == [(whole.name, (7,))]


async def test_changes_lists_a_dropped_table(shop: Shop) -> None:
    await shop.psql("CREATE TABLE t AS SELECT 1 AS n")
    since_s = time.time()
    await shop.psql("CHECKPOINT", "DELETE FROM t", "DROP TABLE t")
    assert len((await shop.changes(since_s)).transactions) == 2


async def test_a_dropped_database_counts_as_lost_from_before_it_was_marked_invalid(shop: Shop) -> None:
    await shop.psql("CREATE DATABASE other", "CHECKPOINT")
    wal = await PrimaryWal.open(shop.node.config, shop.restoring)
    await shop.psql("DROP DATABASE other")
    reader = SequenceReader(CatalogHistory(shop.node.config.pg_major), wal.written.position)
    await read_wal(shop, reader)
    assert [reader.catalogs.database_name(oid) for oid in reader.catalogs._invalid_at] == ["other"]
