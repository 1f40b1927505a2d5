"""Finds and names damaged pages in the files of a running primary and its standby."""

from pathlib import Path

import psycopg
import pytest

from flightmode.postgres.health.page_checksums import PageChecksums
from tests.integration.postgres_server import Machine, Node, need
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def flip_a_bit(file: Path) -> None:
    """Damage the first page.  A second call repairs it."""
    content = bytearray(file.read_bytes())
    content[8000] ^= 1
    with file.open("r+b") as opened:
        opened.write(content[:8192])


async def path_of(node: Node, relation: str) -> str:
    ((path,),) = await node.sql("SELECT pg_relation_filepath(%s::regclass)", relation)
    return str(path)


@pytest.mark.parametrize(
    "flavour", ["15", pytest.param("18", marks=pytest.mark.slow), pytest.param("19", marks=pytest.mark.slow)]
)
async def test_a_damaged_file_is_found_and_named_until_it_is_repaired(flavour: str) -> None:
    need(flavour)
    async with Machine(flavour) as machine:
        primary = await machine.primary()
        table = '"Bücher\n"'
        await primary.sql(
            'CREATE TABLE "Bücher\n" (id int CONSTRAINT by_id PRIMARY KEY, words text) WITH (autovacuum_enabled = off)'
        )
        await primary.sql('INSERT INTO "Bücher\n" SELECT generate_series(1, 500)')
        await primary.sql("CHECKPOINT")
        ((toast,),) = await primary.sql(
            "SELECT reltoastrelid::regclass::text FROM pg_class WHERE oid = %s::regclass", table
        )
        relations = (table, "by_id", f"{toast}_index", "pg_shdescription")
        paths = [await path_of(primary, each) for each in relations]
        files, pages = [primary.config.data_dir / x for x in paths], PageChecksums(primary.config)
        assert (await pages.last_failure_wall_s(), await pages.is_damaged(paths[0])) == (
            None,
            False,
        )
        for file in files:
            flip_a_bit(file)
        assert sorted(await pages.find_suspect_files()) == sorted(paths)
        assert [await pages.is_damaged(each) for each in paths] == [True] * 4
        whole = 'table public."Bücher\\n" of database postgres'
        assert [await pages.describe_relation(each) for each in paths] == [
            whole,
            f"index public.by_id on {whole}",
            f"index {toast}_index on {whole}",
            "table pg_shdescription",
        ]
        flip_a_bit(files[0])
        assert await pages.is_damaged(paths[0]) is False
        with files[0].open("r+b") as opened:
            opened.write(bytes(512))
        assert await pages.is_damaged(paths[0]) is True, "a zeroed sector"
        assert await pages.is_damaged("base/5/99999") is None
        assert await pages.is_damaged("../data/PG_VERSION") is None
        assert await pages.describe_relation("base/5/99999") == "file base/5/99999 of database postgres"


async def test_a_standby_counts_a_failure_and_finds_it_in_a_tablespace() -> None:
    need("15")
    async with Machine("15") as machine:
        primary = await machine.primary()
        await primary.sql("ALTER SYSTEM SET allow_in_place_tablespaces = on")
        await primary.sql("SELECT pg_reload_conf()")
        await until(
            lambda: primary.sql("SHOW allow_in_place_tablespaces"),
            "the setting",
            holds=lambda rows: rows == [("on",)],
        )
        await primary.sql("CREATE TABLESPACE slow LOCATION ''")
        await primary.sql("CREATE TABLE orders TABLESPACE slow AS SELECT generate_series(1, 500)")
        path = await path_of(primary, "orders")
        standby = await machine.standby("fra", primary)
        flip_a_bit(standby.config.data_dir / path)
        with pytest.raises(psycopg.errors.DataCorrupted):
            await standby.sql("SELECT count(*) FROM orders")
        pages = PageChecksums(standby.config)
        await until(pages.last_failure_wall_s, "the failure to be counted")
        assert await pages.find_suspect_files() == [path]
        assert await pages.describe_relation(path) == "table public.orders of database postgres"
        assert await PageChecksums(primary.config).is_damaged(path) is False
