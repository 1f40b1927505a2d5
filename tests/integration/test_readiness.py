"""A real server checks whether it has the libraries, settings and connections to be primary."""

import json
import shutil
from pathlib import Path

import psycopg
import pytest

from flightmode.operations.checks.extensions_before_switchover import UNLOADABLE
from flightmode.postgres.health.promotion_readiness import ReadinessChecker
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from tests.integration.faulty_library import own_postgres
from tests.integration.postgres_server import HOST, Machine

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def test_a_standby_tells_what_it_lacks_and_what_it_has_otherwise(machine: Machine) -> None:
    ams = await machine.primary()
    ((libdir,),) = await ams.sql("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'")
    extra = ams.config.data_dir / "extra"
    extra.mkdir()
    shutil.copy(Path(libdir) / "dict_snowball.so", extra)
    make = (
        "CREATE FUNCTION stems(internal) RETURNS internal AS 'extra/dict_snowball', 'dsnowball_init' LANGUAGE c STRICT"
    )
    await ams.sql("CREATE DATABASE shop")
    await ams.sql(make)
    fra = await machine.standby("fra", of=ams)
    there, here = ReadinessChecker(ams.config), ReadinessChecker(fra.config)
    assert (await there.readiness(())).missing_libraries == ()
    assert (await here.readiness(())).settings == (await there.readiness(())).settings

    shutil.rmtree(fra.config.data_dir / "extra")
    assert (await here.readiness(())).missing_libraries == ("extra/dict_snowball (postgres)",)

    await ams.sql("ALTER SYSTEM SET work_mem = '77MB'")
    await ams.sql("DROP DATABASE shop")
    with psycopg.connect(ams.client()):
        ours = await there.readiness((HOST, "10.0.0.9"))
    theirs = await here.readiness((HOST,))
    (differs,) = set(ours.settings) - set(theirs.settings)
    assert differs.startswith("work_mem=")
    assert (ours.connections, ours.clients) == (1, (HOST,))
    assert (theirs.connections, theirs.clients, theirs.connections_max) == (0, (), 27)


@pytest.mark.parametrize("machine", ["15"], indirect=True)
async def test_a_node_tells_whether_it_has_the_server_library(machine: Machine) -> None:
    with own_postgres() as postgres:
        check = ReadinessChecker((await machine.primary(bin_dir=postgres.bin_dir)).config)
        assert (await check.readiness(())).has_server_library is True
        postgres.library.unlink()
        assert (await check.readiness(())).has_server_library is False


async def test_it_names_the_indexes_that_depend_on_this_machine(machine: Machine) -> None:
    ams = await machine.primary()
    for statement in (
        "CREATE COLLATION german (provider = libc, locale = 'C.UTF-8')",
        "CREATE TABLE people (id int PRIMARY KEY, name text COLLATE german, email text UNIQUE)",
        "CREATE INDEX names ON people (name)",
        "CREATE INDEX emails ON people (lower(email))",
        "CREATE INDEX lengths ON people (length(email))",
    ):
        await ams.sql(statement)
    check = ReadinessChecker(ams.config)
    found = await check.readiness(())
    assert found.libc.startswith("glibc 2.")
    assert (found.sorted_otherwise, found.fold_case) == ("", "public.emails (postgres)")

    older = "collcollate = 'de_DE.UTF-8', collversion = '1.0'"
    await ams.sql(f"UPDATE pg_collation SET {older} WHERE collname = 'german'")
    assert (await check.readiness(())).sorted_otherwise == "public.names (postgres)"
    await ams.sql("ALTER COLLATION german REFRESH VERSION")
    assert (await check.readiness(())).sorted_otherwise == ""


async def test_an_extension_that_is_newer_than_its_files_is_found(machine: Machine) -> None:
    ams = await machine.primary()
    await ams.sql("CREATE EXTENSION hstore; CREATE EXTENSION citext VERSION '1.4'")
    check, (look, _, answer) = ReadinessChecker(ams.config), UNLOADABLE.rpartition(";")
    assert (await check.readiness(())).newer_extensions == ""
    await ams.sql("UPDATE pg_extension SET extversion = '1.100' WHERE extname = 'hstore'")
    await ams.sql("UPDATE pg_proc SET prosrc = 'newer' WHERE proname = 'hstore_hash'")
    assert (await check.readiness(())).newer_extensions == "hstore 1.100 (postgres)"
    async with local_connection(ams.config) as link:
        await fetch_rows(link, look, within_s=30)
        ((errors,),) = await fetch_rows(link, answer, within_s=30)
    (error,) = json.loads(errors)
    assert error.startswith('could not find function "newer"')
