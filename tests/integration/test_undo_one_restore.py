"""An undo restores the base backup once, and copies only the tables that it reads."""

import asyncio
import shutil
from pathlib import Path
from typing import Any

import pytest

from flightmode.parts.undo.operations.look_after_commit import list_needed_files
from flightmode.parts.undo.repair.connect import UndoDatabase
from flightmode.postgres.system import durable_file_operations, postmaster
from tests.integration.mistakes import Shop
from tests.integration.undo_one_restore_setup import DIGEST, Work, fill_and_back_up, work
from tests.integration.undo_setup import shop
from tests.wait import until

__all__ = ["shop", "work"]

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]


async def _read_file(shop: Shop, table: str) -> int:
    return int(await shop.psql(f"SELECT pg_relation_filenode('{table}')"))


async def test_rows_and_a_dropped_table_each_take_one_restore(shop: Shop, work: Work) -> None:
    place = shop.node.config.data_dir.with_name("space")
    durable_file_operations.create_empty_directory(shop.node.config, place)
    await shop.psql(f"CREATE TABLESPACE space LOCATION '{place}'")
    await fill_and_back_up(shop, "space")
    digests, bystander = [DIGEST.format(each) for each in ("docs", "bystander")], await _read_file(shop, "bystander")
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
    await fill_and_back_up(shop)
    before = await shop.psql(DIGEST.format("docs"))
    mistake = await shop.mistake("UPDATE docs SET n = 0")
    # Today's catalogs no longer name the file that had the TOAST.
    await shop.psql("VACUUM FULL docs")
    await shop.undo(mistake)
    assert await shop.psql(DIGEST.format("docs")) == before
    assert (work.restores, [len(each.blank_nodes) for each in work.copies]) == (1, [2, 0])


async def test_a_blank_table_is_never_taken_for_an_empty_one(shop: Shop) -> None:
    await fill_and_back_up(shop)
    # This writes none of its rows, so only the catalogs of that moment say that the undo reads `bystander`.
    alter = "ALTER TABLE bystander SET (fillfactor = 50); ALTER TABLE bystander RESET (fillfactor)"
    mistake = await shop.mistake(f"{alter}; DELETE FROM docs WHERE id > 95")
    await shop.psql("TRUNCATE bystander")
    await shop.undo(mistake)
    assert await shop.psql("SELECT count(*) FROM docs", "SELECT count(*) FROM bystander") == "100\n0"


async def test_a_rewritten_catalog_is_needed(shop: Shop) -> None:
    await shop.psql("VACUUM FULL pg_depend")
    needed = await list_needed_files(UndoDatabase(shop.node.config, "postgres"), (), ())
    assert {await _read_file(shop, each) for each in ("pg_depend", "pg_depend_depender_index")} <= needed


async def test_without_space_for_a_copy_it_restores_twice(
    shop: Shop, work: Work, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fill_and_back_up(shop)
    before = await shop.psql(DIGEST.format("docs"))
    mistake = await shop.mistake("DELETE FROM docs WHERE id > 5")
    disk = shutil.disk_usage(shop.node.config.data_dir)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: disk._replace(total=disk.free * 25))
    await shop.undo(mistake)
    assert await shop.psql(DIGEST.format("docs")) == before
    assert (work.restores, work.copies) == (2, [])


async def test_if_the_copy_fills_the_disk_after_all_it_starts_over_without_one(
    shop: Shop, work: Work, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fill_and_back_up(shop)
    before = await shop.psql(DIGEST.format("docs"))
    mistake = await shop.mistake("UPDATE docs SET n = 0")
    room, disk = shop.restoring.scratch.room, shutil.disk_usage(shop.node.config.data_dir)

    def measure_disk(_: Path) -> Any:
        is_full = (room / "aside/data").exists() and (room / "data/postmaster.pid").exists()
        return disk._replace(free=0) if is_full else disk

    monkeypatch.setattr(shutil, "disk_usage", measure_disk)
    monkeypatch.setattr("flightmode.postgres.restore.scratch_server._LOOK_S", 0.02)
    await shop.undo(mistake)
    assert await shop.psql(DIGEST.format("docs")) == before
    assert (work.restores, len(work.copies)) == (3, 1)


async def test_an_interruption_leaves_neither_the_copy_nor_its_server(shop: Shop) -> None:
    await fill_and_back_up(shop)
    scratch, home = shop.restoring.scratch, shop.node.config.data_dir.parent
    undoing = asyncio.create_task(shop.undo(await shop.mistake("UPDATE docs SET n = 0")))

    async def list_processes_of_copy() -> Any:
        return (scratch.room / "aside/data").exists() and postmaster.list_processes(scratch.data_dir)

    processes = await until(list_processes_of_copy, "the copy runs")
    undoing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await undoing
    assert [*home.glob("restored*"), *home.glob("undone*")] == []
    await until(lambda: not any(each.is_running() for each in processes), "its server has ended")
