"""An import between two real servers.  We are no superuser on the source."""

import asyncio
import signal
import subprocess
from dataclasses import replace
from pathlib import Path

import psycopg
import pytest

from bench.harness.ports import free_port
from bench.harness.postgres_servers import give
from flightmode.errors import (
    CopyDiffers,
    ExportFailed,
    ImportFailed,
    ImportOpen,
    ImportRefused,
    NotFollowing,
    SourceNotCleaned,
    SourceUnreachable,
)
from flightmode.model.monitoring.status import Status
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.operations import database_url_and_shell
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import News
from flightmode.parts.exports.export import export_database
from flightmode.parts.imports.operations.dispatch_import_request import perform_request
from flightmode.parts.imports.operations.ssh_to_primary import run_on_primary
from flightmode.parts.imports.postgres.fact_types import ImportRequest
from tests.integration.import_bed import Managed, managed, over_ssh
from tests.integration.import_setup import _TOML, OURS, SHOP, Bed, bed, source
from tests.integration.postgres_server import Machine
from tests.wait import until

__all__ = ["bed", "source"]

pytestmark = [pytest.mark.integration, pytest.mark.slow]
CHANGES = """
INSERT INTO orders (mail) VALUES ('new'); UPDATE orders SET how = 'glad' WHERE id < 10;
UPDATE keyless SET what = '[1]'; UPDATE deferred SET n = 2; INSERT INTO cache VALUES (2);
UPDATE parts SET n = 2; INSERT INTO "o'dd {}"."a.""ä"" %s" DEFAULT VALUES;
INSERT INTO nothing DEFAULT VALUES; UPDATE base SET m = 4;
SELECT lo_put(7001, 0, 'changed'), lo_unlink(7002), lo_from_bytea(7003, 'c');
"""
ALL = """
SELECT (SELECT array_agg(o::text ORDER BY id) FROM orders AS o),
  (SELECT array_agg(k::text ORDER BY id) FROM keyless AS k), (SELECT sum(n) FROM parts),
  (SELECT n FROM deferred), (SELECT count(*) FROM cache), (SELECT count(*) FROM nothing),
  (SELECT array_agg(lo_get(oid) ORDER BY oid) FROM pg_largeobject_metadata),
  (SELECT last_value FROM orders_id_seq), current_setting('search_path')
"""


async def test_an_import_brings_everything_and_never_overwrites_a_database(bed: Bed) -> None:
    assert (await bed.ask("plan"))["obstacles"] == []
    with psycopg.connect(bed.node.client(), dbname="shop", autocommit=True):
        done = await bed.ask("import")
    assert (done["state"], done["rows"], done["large_objects"]) == ("imported", 205, 2)
    assert bed.sql(ALL) == bed.source.sql(ALL)
    owners = "SELECT DISTINCT tableowner FROM pg_tables WHERE schemaname = 'public'"
    assert bed.sql(owners) == [("app",)]
    assert bed.sql("SELECT count(*) > 0 FROM pg_stats WHERE tablename = 'orders'") == [(True,)]
    assert await bed.is_clean()
    with pytest.raises(ImportRefused, match="shop is not empty"):
        await bed.ask("import")


async def test_the_marker_of_these_tests_fails_for_a_superusers_login_or_rights(
    source: Managed,
) -> None:
    """Otherwise the other tests would pass although the import ran users' code as a superuser."""
    source.sql(SHOP)
    assert source.sql("SELECT harmless(1)") == [(True,)]
    lent = "CREATE FUNCTION lent() RETURNS bool SECURITY DEFINER RETURN harmless(random()::int)"
    source.sql(lent, superuser=True)
    for script, is_superuser in (
        ("SELECT harmless(1)", True),
        ("SET ROLE customer; SELECT harmless(1)", True),
        ("SET SESSION AUTHORIZATION customer; SELECT harmless(1)", True),
        ("SELECT lent()", False),
    ):
        with pytest.raises(psycopg.errors.RaiseException, match="this ran as a superuser"):
            source.sql(script, superuser=is_superuser)


async def test_following_leaves_the_source_writable_and_finishes_equal(bed: Bed) -> None:
    copy = await bed.follow()
    with pytest.raises(ImportOpen):
        await bed.ask("import")
    bed.source.sql(CHANGES)
    await until(lambda: bed.sql("SELECT count(*) FROM orders", copy), "a row", equals=[(101,)])
    assert await bed.problems() == ""
    assert bed.sql("SELECT to_regclass('orders')") == [(None,)]
    with psycopg.connect(bed.source.url_with_password) as late:
        late.execute("UPDATE low SET n = 3")
        with pytest.raises(CopyDiffers, match="still writes"):
            await bed.ask("finish")
    assert (await bed.ask("finish"))["state"] == "finished"
    assert bed.sql(ALL) == bed.source.sql(ALL)
    assert bed.sql("TABLE total") == [(101,)]
    assert bed.sql("INSERT INTO orders DEFAULT VALUES RETURNING id") == [(102,)]
    assert await bed.is_clean()


async def test_finish_notices_a_changed_value_and_a_write_during_the_comparison(bed: Bed) -> None:
    copy = await bed.follow()
    bed.sql("UPDATE low SET n = 9", copy)
    with pytest.raises(CopyDiffers, match=r"differs from the source in public\.low\."):
        await bed.ask("finish")
    bed.sql("UPDATE low SET n = 1", copy)

    def write_late(news: News) -> None:
        if news == "refreshing materialized views":
            bed.source.sql("UPDATE high SET n = n + 1")

    with pytest.raises(CopyDiffers, match=r"still writes to the source: public\.high"):
        await perform_request(bed.node.config, ImportRequest("finish"), write_late)
    bed.sql("CREATE TABLE migrated ()")
    with pytest.raises(ImportRefused, match="migrated"):
        await bed.ask("finish")
    bed.sql("DROP TABLE migrated")
    await bed.ask("finish")
    assert bed.sql(ALL) == bed.source.sql(ALL)


async def test_a_migration_on_the_source_is_named_and_abort_cleans_both_sides(bed: Bed) -> None:
    await bed.follow()
    bed.source.sql("ALTER TABLE low ADD CHECK (n > 0); CREATE TABLE later (n int)")
    bed.source.sql("INSERT INTO later VALUES (1); UPDATE later SET n = 2")
    assert "table public.later, table public.low" in await bed.problems()
    with pytest.raises(NotFollowing, match="schema has changed"):
        await bed.ask("finish")
    bed.source.server.stop()
    assert "can't connect" in await bed.problems()
    with pytest.raises(SourceNotCleaned):
        await bed.ask("abort")
    bed.source.server.start()
    assert (await bed.ask("abort"))["state"] == "aborted"
    assert await bed.is_clean()
    assert (await bed.ask("abort"))["state"] == "none"


async def test_a_lost_slot_is_named_and_a_dead_source_can_be_given_up(bed: Bed) -> None:
    copy = await bed.follow()
    bed.source.sql("ALTER ROLE customer NOREPLICATION", superuser=True)
    bed.source.server.stop()
    bed.source.server.start()
    assert "no changes arrive" in await bed.problems()
    bed.source.sql(f"SELECT pg_drop_replication_slot('{copy}')", superuser=True)
    assert "dropped the slot" in await bed.problems()
    bed.source.server.stop()
    await bed.ask("abort", without_source=True)
    assert f"DROP PUBLICATION {copy}" in str(bed.told[-1])
    assert await bed.node.sql(OURS) == []


async def test_a_failed_or_cancelled_import_leaves_nothing(bed: Bed) -> None:
    with psycopg.connect(bed.source.url_with_password) as blocker:
        blocker.execute("UPDATE low SET n = 3")
        running = asyncio.create_task(bed.ask("import", follow=True))
        await until(lambda: len(bed.source.leftovers()) == 2, "the slot to wait")
        assert (await bed.ask("status"))["imports"][0]["state"] == "copying"
        with pytest.raises(ImportOpen):
            await bed.ask("import")
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    assert await bed.is_clean()
    bed.source.sql("CREATE TABLE picky (n int CHECK (1 / strpos(current_database(), 'ega') < 2))")
    bed.source.sql("INSERT INTO picky VALUES (1)")
    with pytest.raises(ImportFailed, match="division by zero"):
        await bed.ask("import", follow=True)
    assert await bed.is_clean()
    assert "division by zero" in (await bed.ask("status"))["last"]["outcome"]
    assert bed.sql("SELECT to_regclass('orders')") == [(None,)]


@pytest.mark.parametrize(
    "source",
    [
        ("ENCODING LATIN1 LOCALE 'C'",),
        ("ENCODING UTF8 LOCALE 'C.UTF-8' LOCALE_PROVIDER icu ICU_LOCALE 'de-DE'",),
    ],
    indirect=True,
    ids=["latin1", "icu"],
)
async def test_the_encoding_and_the_sort_order_stay(bed: Bed) -> None:
    """A server that was built without ICU, like conda-forge's 16, says that it sorts otherwise."""
    warns = "ORDER BY can differ" in " ".join((await bed.ask("plan"))["obstacles"])
    await bed.ask("import", follow=True, accept=["locale"] if warns else [])
    bed.source.sql(CHANGES + """UPDATE keyless SET what = '"ß"'""")
    await bed.ask("finish")
    asked = "SELECT current_setting('server_encoding'), what::text FROM keyless LIMIT 1"
    assert bed.sql(asked) == bed.source.sql(asked)
    assert (bed.sql("SELECT 'a' < 'B'") != bed.source.sql("SELECT 'a' < 'B'")) == warns
    assert not (warns and bed.sql("SELECT 1 FROM pg_collation WHERE collname = 'de-x-icu'"))


async def test_each_obstacle_is_named_and_its_remedy_works(bed: Bed) -> None:
    bed.source.sql(
        """CREATE ROLE heroku_admin; CREATE ROLE reader; ALTER ROLE customer NOREPLICATION;
        CREATE SCHEMA _heroku; CREATE TABLE _heroku.theirs ();
        CREATE FUNCTION _heroku.f() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
        CREATE EVENT TRIGGER theirs ON ddl_command_end EXECUTE FUNCTION _heroku.f();
        CREATE EXTENSION pg_buffercache; CREATE EXTENSION pg_stat_statements;
        CREATE EXTENSION postgres_fdw; CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw;
        CREATE FOREIGN TABLE afar (n int) SERVER far; COMMENT ON FOREIGN TABLE afar IS 'x';
        COMMENT ON COLUMN afar.n IS 'x';
        CREATE SCHEMA admin;
        CREATE FUNCTION admin.up(text) RETURNS text LANGUAGE internal AS 'upper';
        ALTER DATABASE legacy SET log_min_duration_statement = 5;
        ALTER TABLE low ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY few ON low TO reader USING (false);
        ALTER TABLE orders ENABLE ALWAYS TRIGGER note""",
        superuser=True,
    )
    found = " ".join((await bed.ask("plan", follow=True))["obstacles"])
    for each in (
        "pg_buffercache",
        "public.low",
        "admin.up",
        "reader",
        "Heroku gives",
        "public.afar",
    ):
        assert each in found
    assert "pg_stat_statements" not in found
    assert "_heroku" not in found
    bed.source.sql("ALTER ROLE customer REPLICATION BYPASSRLS", superuser=True)
    await bed.node.sql("CREATE ROLE reader; ALTER ROLE app BYPASSRLS")
    without = {"exclude_schemas": ["admin"], "exclude_extensions": ["postgres_fdw"]}
    without["accept"] = ["omissions"]
    await bed.ask("import", follow=True, extensions=["pg_buffercache", "earthdistance"], **without)
    bed.source.sql(CHANGES)
    await bed.ask("finish")
    assert bed.sql("SELECT count(*), (SELECT count(*) FROM low) FROM keyless") == [(101, 1)]
    assert bed.sql("SELECT tgenabled FROM pg_trigger WHERE tgname = 'note'") == [("A",)]
    assert "log_min_duration_statement was not copied" in str(bed.told)


async def test_a_promoted_standby_gets_what_only_the_old_primary_had(bed: Bed, machine: Machine) -> None:
    copy, standby = await bed.follow(), await machine.standby("fra", of=bed.node)
    await bed.node.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
    await bed.node.sql("SELECT pg_reload_conf()")
    bed.source.sql("INSERT INTO low VALUES (2, 2)")
    await until(lambda: bed.sql("SELECT count(*) FROM low", copy), "a row", equals=[(2,)])
    await standby.stop()
    bed.source.sql(CHANGES)
    waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    await until(lambda: bed.node.sql(waits), "the commit to wait", equals=[(1,)])
    await bed.node.stop(signal.SIGQUIT)
    await standby.start(PostgresRole.STANDBY, bed.node)
    await standby.sql("SELECT pg_promote()")
    promoted = Bed(bed.source, standby)
    await promoted.ask("finish")
    assert promoted.sql(ALL) == bed.source.sql(ALL)


async def test_the_worker_imports_over_ssh_and_a_stock_server_loads_the_export(
    bed: Bed, machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def status_of(_: object) -> Status:
        return Status(writes="ams")

    monkeypatch.setattr(database_url_and_shell, "fetch_status", status_of)
    node, path, dump = bed.node.config, machine.base / "flightmode.toml", machine.base / "shop.sql"
    path.write_text(_TOML.format(node=node, tls=str(node.tls_dir is not None).lower()))
    request = ImportRequest("import", "shop", "app", bed.source.url_with_password, follow=True)
    async with over_ssh(path):
        here = load_cluster_dir(path)
        with psycopg.connect(bed.source.url_with_password) as blocker:
            blocker.execute("UPDATE low SET n = 3")
            for is_aborted in (False, True):
                running = asyncio.create_task(run_on_primary(here, request, bed.told.append))
                await until(lambda: len(bed.source.leftovers()) == 2, "the slot to wait")
                if is_aborted:
                    await run_on_primary(here, ImportRequest("abort"), bed.told.append)
                else:
                    running.cancel()
                (ended,) = await asyncio.gather(running, return_exceptions=True)
                assert isinstance(ended, ImportFailed if is_aborted else asyncio.CancelledError)
                assert await bed.is_clean()
        await run_on_primary(here, replace(request, follow=False), bed.told.append)
        with pytest.raises(ExportFailed):
            await export_database(here, "missing", dump, bed.told.append, overwrite=False)
        await export_database(here, "shop", dump, bed.told.append, overwrite=False)
    with managed() as stock:
        argv = [node.bin_dir / "psql", "-Xqf", dump, stock.url_with_password]
        if node.pg_major == 15:
            argv.append("-vON_ERROR_STOP=1")
        await asyncio.to_thread(subprocess.run, argv, check=True)
        assert stock.sql(ALL) == bed.source.sql(ALL)


async def test_a_wrong_password_and_a_pooler_are_refused(bed: Bed) -> None:
    with pytest.raises(SourceUnreachable, match="password authentication failed"):
        await bed.ask("plan", source=bed.source.url.replace("@", ":wrong@"))
    home, port = bed.source.server.data.parent, free_port()
    server = f"host=127.0.0.1 port={bed.source.server.port} user=postgres"
    (home / "pooler.ini").write_text(
        f"[databases]\nlegacy = {server}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n"
        f"listen_port = {port}\nauth_type = any\npool_mode = transaction\nunix_socket_dir =\n"
    )
    give(home / "pooler.ini")
    url = f"postgres://customer:x@127.0.0.1:{port}/legacy"
    pooler = _pooler(home / "pooler.ini", bed.node.config.user)
    try:
        await until(lambda: psycopg.connect(url).close() or 1, "PgBouncer", not_yet=psycopg.Error)
        with pytest.raises(SourceUnreachable, match="sslmode=disable"):
            await bed.ask("plan", source=url)
        with pytest.raises(ImportRefused, match="pooler"):
            await bed.ask("plan", source=f"{url}?sslmode=disable")
        with psycopg.connect(url) as application:
            assert application.execute("SHOW transaction_read_only").fetchall() == [("off",)]
    finally:
        pooler.kill()
        pooler.wait()


def _pooler(ini: Path, user: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen(["/usr/sbin/pgbouncer", "-q", "-u", user, ini])
