"""The backups and the WAL that an earlier commit has written restore every row."""

import hashlib
import shutil
import tarfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import psycopg
import pytest

from flightmode.backups.pgbackrest.repository import PgBackRest
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.postgres.proxy_library.private_copy import bin_dir_with_library
from flightmode.postgres.replication_origins import ReplicationOrigins
from flightmode.postgres.settings import PostgresConfig
from flightmode.steward.drop_replication_origins import OriginsRemoval
from flightmode.witness_wal.commands import directory_source
from flightmode.witness_wal.fetch import fetch_wal
from tests.integration.postgres_server import FLAVOURS, Machine, Node, need
from tests.integration.restore_bench import Bench, batches_in, bench_of
from tests.stored_data.compare import STORED, list_lost_fields, read_json

pytestmark = pytest.mark.integration


def unpack(fixture: str, into: Path, owner: PostgresConfig) -> None:
    with tarfile.open(STORED / fixture) as archive:
        archive.extractall(into, filter="tar")
    for path in (into, *into.rglob("*")):
        shutil.chown(path, owner.uid, owner.gid)


@asynccontextmanager
async def bench_with_repository(commit: str, *, is_second: bool = False) -> AsyncIterator[Bench]:
    """The bench's own server is removed, because it belongs to another cluster."""
    async with bench_of() as bench:
        await bench.primary.stop()
        shutil.rmtree(bench.primary.config.data_dir)
        unpack(f"{commit}/repository.tar.xz", Path(bench.config.place.path), bench.primary.config)
        storage = PgBackRest(replace(bench.config, is_second=is_second))
        reader = storage.read_only_client("main", bench.restoring.scratch.data_dir)
        yield replace(bench, archive=reader, restoring=replace(bench.restoring, archive=reader))


async def check_restores(bench: Bench, commit: str) -> None:
    """A failover lies between the first two batches."""
    after_first_s, after_second_s, _ = read_json(STORED / commit / "repository.json")
    assert await bench.batches() == [1, 2, 3]
    assert await bench.batches(after_second_s) == [1, 2]
    assert await bench.batches(after_first_s) == [1]


@pytest.mark.slow
async def test_a_repository_without_a_lineage_restores() -> None:
    async with bench_with_repository("67b7881a") as bench:
        assert await bench.archive.read_lineage() is None
        await check_restores(bench, "67b7881a")


@pytest.mark.slow
async def test_a_repository_with_a_lineage_restores() -> None:
    async with bench_with_repository("4701a6f5") as bench:
        assert not list_lost_fields(read_json(STORED / "4701a6f5/lineage.json"), await bench.archive.read_lineage())
        await check_restores(bench, "4701a6f5")


@pytest.mark.slow
async def test_a_second_storage_restores_wal_with_replication_origins() -> None:
    async with bench_with_repository("9f9a35b8", is_second=True) as bench:
        await check_restores(bench, "9f9a35b8")


async def ask_outcome(node: Node, question: str) -> str:
    login = f"host={node.config.socket_dir} port={node.config.port} user=postgres dbname=postgres"
    options = f"-c local_preload_libraries=flightmode_1 -c flightmode.question={question}"
    async with await psycopg.AsyncConnection.connect(login, options=options, autocommit=True) as connection:
        ((outcome,),) = await (await connection.execute("SHOW flightmode.outcome")).fetchall()
    return str(outcome)


@pytest.mark.slow
async def test_a_server_with_replication_origins_starts_and_finds_a_receipt() -> None:
    need("15")
    questions = read_json(STORED / "1d99dc97/data.json")
    async with Machine("15") as machine:
        node = machine.node("ams", bin_dir=bin_dir_with_library(FLAVOURS["15"].bin_dir))
        unpack("1d99dc97/data.tar.xz", node.config.data_dir, node.config)
        await node.start(PostgresRole.PRIMARY)
        assert await batches_in(node.config) == [1]
        assert await ask_outcome(node, questions["before"]) == "committed 0 INSERT 0 200"
        assert await ask_outcome(node, questions["after"]) == "absent"

        assert await node.sql("SELECT count(*) FROM pg_replication_origin_status") == [(128,)]
        await OriginsRemoval(ReplicationOrigins(node.config)).remove()
        assert await node.sql("SELECT count(*) FROM pg_replication_origin") == [(0,)]


@pytest.mark.slow
async def test_data_that_is_marked_as_ahead_is_recognized() -> None:
    need("15")
    async with Machine("15") as machine:
        node = machine.node("ams")
        await machine.unpack(node.config.data_dir)
        shutil.copy(STORED / "29227828/flightmode.ahead", node.config.data_dir)
        assert (await node.look()).is_marked_ahead


async def test_the_store_of_a_witness_gives_its_wal_back(tmp_path: Path) -> None:
    written = read_json(STORED / "6dc98d58/witness.json")
    shutil.unpack_archive(STORED / "6dc98d58/witness.tar.xz", tmp_path / "store")
    (tmp_path / "secret").write_text("the-secret\n")
    fetched = await fetch_wal(directory_source(tmp_path / "store"), [tmp_path / "secret"], tmp_path / "wal")
    assert (fetched.begin, fetched.end, fetched.problem) == (written["begin"], written["end"], None)
    wal = b"".join((tmp_path / "wal" / name).read_bytes() for name in written["segments"])
    assert hashlib.sha256(wal[: fetched.end - fetched.begin]).hexdigest() == written["sha256"]
