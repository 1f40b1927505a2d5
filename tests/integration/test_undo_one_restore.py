"""An undo restores the base backup once, and copies only the tables that it reads."""

import shutil
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from flightmode.model.backup_archive import BackupKind
from flightmode.parts.undo.repair import throwaway_copy
from flightmode.parts.undo.repair.throwaway_copy import CopyPlan
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.system import durable_file_operations
from flightmode.repository.pgbackrest import PgBackRest
from tests.integration.mistakes import Shop
from tests.integration.test_undo import shop

__all__ = ["shop"]

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]

_TABLES = """
CREATE TABLE bystander AS SELECT n, repeat('x', 200) AS filler FROM generate_series(1, 20000) n;
CREATE INDEX ON bystander (n);
CREATE TABLE docs (id int PRIMARY KEY, n int, body text) TABLESPACE {};
ALTER TABLE docs ALTER body SET STORAGE EXTERNAL;
INSERT INTO docs SELECT n, n, repeat(md5(n::text), 1000) FROM generate_series(1, 100) n
"""
"""Only the TOAST of `docs` is large, and the WAL of an update of `n` does not name it."""
_DIGEST = "SELECT md5(string_agg(t::text, '' ORDER BY t::text)) FROM {} t"
_LATER_SEGMENT = ("UPDATE bystander SET n = -n WHERE n % 50 = 0", "VACUUM bystander", "SELECT pg_switch_wal()")


@dataclass
class Work:
    """What the undos of a test have restored and copied."""

    restores: int = 0
    copies: list[CopyPlan] = field(default_factory=list)
    halts: int = 0
    """How many copies were made of data that had already replayed some WAL."""


@pytest.fixture
def work(monkeypatch: pytest.MonkeyPatch) -> Work:
    seen, restore, swap = Work(), PgBackRest.restore, throwaway_copy.swap_in_copy

    async def count_restore(archive: PgBackRest, into: Path, backup: str) -> None:
        seen.restores += 1
        await restore(archive, into, backup)

    async def note_copy(scratch: ScratchServer, plan: CopyPlan) -> None:
        seen.copies.append(plan)
        seen.halts += not (scratch.data_dir / "backup_label").exists()
        await swap(scratch, plan)

    monkeypatch.setattr(PgBackRest, "restore", count_restore)
    monkeypatch.setattr(throwaway_copy, "swap_in_copy", note_copy)
    return seen


async def _fill_and_back_up(shop: Shop, tablespace: str = "pg_default") -> None:
    await shop.psql(_TABLES.format(tablespace))
    await shop.restoring.archive.back_up(BackupKind.FULL)
    await shop.psql(*_LATER_SEGMENT, "CHECKPOINT", *_LATER_SEGMENT, "CHECKPOINT")


async def _read_file(shop: Shop, table: str) -> int:
    return int(await shop.psql(f"SELECT pg_relation_filenode('{table}')"))


async def test_rows_and_a_dropped_table_each_take_one_restore(shop: Shop, work: Work) -> None:
    place = shop.node.config.data_dir.with_name("space")
    durable_file_operations.create_empty_directory(shop.node.config, place)
    await shop.psql(f"CREATE TABLESPACE space LOCATION '{place}'")
    await _fill_and_back_up(shop, "space")
    digests, bystander = [_DIGEST.format(each) for each in ("docs", "bystander")], await _read_file(shop, "bystander")
    # The copy replays this on pages that it does not have.
    await shop.psql("DELETE FROM bystander WHERE n % 7 = 0", "VACUUM bystander")
    before = await shop.psql(*digests)
    await shop.undo(await shop.mistake("UPDATE docs SET n = 0"))
    assert await shop.psql(*digests) == before
    assert (work.restores, [each.blank_nodes for each in work.copies]) == (1, [{bystander}])

    await shop.undo(await shop.mistake("DROP TABLE bystander"))
    assert await shop.psql(*digests) == before
    assert (work.restores, len(work.copies), work.halts) == (2, 2, 2)
    assert bystander in work.copies[1].blank_nodes


async def test_a_wrong_guess_costs_a_whole_copy_and_no_restore(shop: Shop, work: Work) -> None:
    await _fill_and_back_up(shop)
    before = await shop.psql(_DIGEST.format("docs"))
    mistake = await shop.mistake("UPDATE docs SET n = 0")
    # Today's catalogs no longer name the file that had the TOAST.
    await shop.psql("VACUUM FULL docs")
    await shop.undo(mistake)
    assert await shop.psql(_DIGEST.format("docs")) == before
    assert (work.restores, [len(each.blank_nodes) for each in work.copies]) == (1, [2, 0])


async def test_without_space_for_a_copy_it_restores_twice(
    shop: Shop, work: Work, monkeypatch: pytest.MonkeyPatch
) -> None:
    await _fill_and_back_up(shop)
    before = await shop.psql(_DIGEST.format("docs"))
    mistake = await shop.mistake("DELETE FROM docs WHERE id > 5")
    disk = shutil.disk_usage(shop.node.config.data_dir)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: disk._replace(total=disk.free * 25))
    await shop.undo(mistake)
    assert await shop.psql(_DIGEST.format("docs")) == before
    assert (work.restores, work.copies) == (2, [])
