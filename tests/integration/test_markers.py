"""No command and no duty runs a database owner's code in a privileged session."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

import psycopg
import pytest

from flightmode.errors import PostgresCommandFailed, ServerRefusedConnection, UpgradeFailed
from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.parts.exports.source_database_properties import FACTS
from flightmode.parts.imports.postgres.temporary_target_database import ImportTarget
from flightmode.parts.staging.postgres import scrub
from flightmode.parts.staging.postgres.remove_production_secrets import remove_database_secrets, run_psql_script
from flightmode.parts.undo.changes.current_names import read_catalogs
from flightmode.parts.undo.repair.connect import UndoDatabase
from flightmode.postgres.datadir.initdb_clone_rewind import connect_to_peer
from flightmode.postgres.health import reindex_advisories, run_wraparound_vacuum
from flightmode.postgres.health.commit_count import count_commits_and_clients
from flightmode.postgres.health.page_checksums import PageChecksums
from flightmode.postgres.health.promotion_readiness import ReadinessChecker
from flightmode.postgres.health.sessions_and_locks import PrimarySessions
from flightmode.postgres.health.slow_statements import slowest_statements
from flightmode.postgres.limits import measure_server_wide_usage as server_limits
from flightmode.postgres.limits.measure_per_database_usage import DatabaseLimits
from flightmode.postgres.major_upgrade import gather_facts, per_database_steps
from flightmode.postgres.replication_origins import ReplicationOrigins
from flightmode.postgres.restore.amcheck import check_relations
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.restore.tables import TableRestore
from flightmode.postgres.settings import MONITOR, REWIND, STAND_IN, PostgresConfig, PostgresPeer
from flightmode.postgres.sql.lock_timeout_session import open_short_session, query_rows
from flightmode.postgres.sql.non_utf8_names import build_dbname_argument
from flightmode.postgres.sql.temporary_role import log_in_like_owner
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.provision.databases import database_sql
from tests.integration import major_steps
from tests.integration.markers import LOADED, OBJECTS, MarkerLog, plant
from tests.integration.postgres_server import SMALL, Machine, Node, need
from tests.integration.undo_rows_setup import Case
from tests.wait import until

pytestmark = pytest.mark.integration

ALONE = (*SMALL, ("autovacuum", "off"))
SUPERUSER_OID = 10


async def start_planted(machine: Machine, objects: str = OBJECTS + LOADED) -> Node:
    node = await machine.primary(parameters=ALONE)
    await plant(node.config, "postgres", objects)
    return node


@asynccontextmanager
async def copy_of(node: Node) -> AsyncIterator[ScratchServer]:
    """Yield a running copy, as a restore makes it."""
    own = node.config
    await node.stop()
    copy = ScratchServer(own, own.data_dir.with_name("copy"))
    await copy.reset_directories()
    try:
        await run_as_postgres(own, ("cp", "-aT", str(own.data_dir), str(copy.data_dir)))
        await node.start(PostgresRole.PRIMARY)
        await copy.start()
        yield copy
    finally:
        await copy.remove()


async def run_duties(config: PostgresConfig) -> None:
    await ReadinessChecker(config).readiness(())
    await server_limits.measure_server_limits(config)
    await DatabaseLimits(config, 5, "postgres").measure()
    await read_catalogs(config, pytest.fail)
    await ReplicationOrigins(config).drop_functions("postgres")
    await reindex_advisories.record_outdated_indexes(config)
    await count_commits_and_clients(config)
    await slowest_statements(config)
    await ImportTarget(config).list_objects("postgres")
    await PageChecksums(config).describe_relation("base/5/1259")
    sessions = PrimarySessions(config)
    await sessions.read_activity()
    await sessions.close()


async def test_the_duties_run_no_marker(machine: Machine) -> None:
    node = await start_planted(machine)
    config, log = node.config, MarkerLog(node.log)
    await node.server.prepare_primary(())
    await node.observe()
    await run_duties(config)
    table = await TableRestore(config, config, config.socket_dir).find_table("orders", None)
    assert table.quoted_name == '"public"."orders"'
    peer = replace(config, name="fra", peers=(PostgresPeer("ams", config.host, config.port),))
    for role in (MONITOR, REWIND):
        async with connect_to_peer(peer, "ams", role) as link:
            assert await query_rows(link, "SELECT pg_is_in_recovery()") == [(False,)]
    async with log_in_like_owner(config, "postgres", SUPERUSER_OID) as link:
        await query_rows(link, "RESET search_path")
        assert await query_rows(link, "SELECT lower('A'::text), current_user") == [("a", "postgres")]
    assert log.check() <= {"index", "predicate", "statistics", "key", "constant key"}

    with pytest.raises(psycopg.Error):
        await node.sql("RESET ROLE; SET ROLE NONE; SELECT lower('A'::text)")
    with pytest.raises(AssertionError, match="lower"):
        log.check()


@pytest.mark.slow
async def test_a_rehearsal_and_a_restored_table_run_markers_as_their_owner(
    machine: Machine,
) -> None:
    node = await machine.primary(parameters=ALONE)
    await node.sql("CREATE EXTENSION amcheck SCHEMA public")
    closer = """CREATE FUNCTION public.bt_index_check(index oid, heapallindexed bool) RETURNS bool
      RETURN public.mark('amcheck');"""
    await plant(node.config, "postgres", OBJECTS + LOADED + closer)
    async with copy_of(node) as copy:
        here, there = MarkerLog(node.log), MarkerLog(copy.room / "log")
        tables = TableRestore(node.config, copy.config, copy.room)
        async with open_short_session(node.config) as link:
            await query_rows(link, "DROP TABLE public.orders, public.typed")
        found = [await tables.find_table(each, None) for each in ("orders", "typed")]
        await tables.apply(await tables.plan("postgres", found, ()), PointOfNoReturn())
        await copy.verify_all_data()
        assert {"check", "domain"} <= here.check()
        assert "index" in there.check()


@pytest.mark.slow
async def test_undo_export_first_aid_and_scrub_run_markers_as_their_owner(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await start_planted(machine)
    config, case = node.config, Case(UndoDatabase(node.config, "postgres"))
    mistake = await case.mistake("SET ROLE app; DELETE FROM typed; SET ROLE NONE")
    log = MarkerLog(node.log)
    await case.undo(mistake)
    await run_psql_script(config, "postgres", FACTS)
    dump = (
        str(config.bin_dir / "pg_dump"),
        build_dbname_argument(config, "postgres", as_ours=True),
    )
    await run_as_postgres(config, (*dump, "--file=/dev/null", "--no-sync"))
    monkeypatch.setattr(run_wraparound_vacuum, "_OLD", 0)
    monkeypatch.setattr(
        run_wraparound_vacuum, "_SCRIPT", run_wraparound_vacuum._SCRIPT.replace("oldness >= ", "oldness >= -")
    )
    await run_wraparound_vacuum.freeze_oldest_tables(config)
    for name in ("hstore", "pg_buffercache"):
        extension = database_sql.AvailableExtension(relocatable=True, trusted=name == "hstore")
        await run_psql_script(config, "postgres", database_sql.create_extension(name, extension))
    assert "domain" in log.check()

    await run_psql_script(config, "postgres", "ALTER DATABASE template0 ALLOW_CONNECTIONS true")
    await remove_database_secrets(config, "postgres")
    await scrub.run_scrub_file(config, "postgres", "UPDATE orders SET n = 7; UPDATE ruled SET id = 1")
    assert await scrub.erase_traces(config, "postgres") == []
    assert {"trigger", "materialized", "statistics"} <= log.check()


STALE = """
GRANT CREATE ON SCHEMA public TO app; SET ROLE app; SET search_path = public;
CREATE FUNCTION shift(int) RETURNS int IMMUTABLE RETURN $1;
CREATE TABLE t AS SELECT generate_series(1, 99) AS id; CREATE INDEX stale ON t (shift(id));
CREATE OR REPLACE FUNCTION shift(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS $$ BEGIN ASSERT session_user <> 'postgres'; RETURN -$1; END $$
"""


@pytest.mark.slow
async def test_the_owners_login_finds_an_index_that_lacks_rows(machine: Machine) -> None:
    node = await machine.primary(parameters=ALONE)
    await node.sql(STALE)
    with pytest.raises(PostgresCommandFailed, match=r"public\.stale: .* lacks matching index"):
        await check_relations(node.config)


OLD_EXTENSIONS = """
CREATE EXTENSION cube SCHEMA public VERSION '1.2';
CREATE EXTENSION earthdistance SCHEMA public; CREATE EXTENSION citext SCHEMA public VERSION '1.4';
CREATE EXTENSION pg_buffercache SCHEMA public VERSION '1.2'
"""
OWN_MEMBER = """
CREATE EXTENSION ltree SCHEMA public VERSION '1.1'; ALTER EXTENSION ltree ADD FUNCTION public.fire;
CREATE TABLE public.lines (id int REFERENCES public.orders CHECK (public.mark('excluded')));
ALTER DATABASE postgres SET constraint_exclusion = on;
CREATE FUNCTION public.agrees(int, int) RETURNS bool IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN public.mark(''estimate''); END';
CREATE OPERATOR public.=== (LEFTARG = int, RIGHTARG = int, FUNCTION = public.agrees,
  RESTRICT = eqsel);
ALTER TABLE public.lines ADD n int;
CREATE INDEX ON public.lines (n) WHERE id IS NOT NULL OR n OPERATOR(public.===) 1;
INSERT INTO public.lines VALUES (1, 1), (1, 1); ANALYZE public.lines;
CREATE TABLE public.bounded PARTITION OF public.parts
  FOR VALUES FROM (public.marked('bound', 8)) TO (9);
"""
LEFT_BEHIND = """
CREATE SCHEMA shared; GRANT ALL ON SCHEMA shared TO app;
GRANT CREATE ON DATABASE postgres TO app; SET ROLE app;
CREATE EXTENSION citext SCHEMA shared VERSION '1.4';
CREATE EXTENSION ltree SCHEMA shared VERSION '1.1';
CREATE FUNCTION shared.mine() RETURNS int RETURN 1; ALTER EXTENSION ltree ADD FUNCTION shared.mine;
SET ROLE NONE; REVOKE CREATE ON SCHEMA shared FROM app
"""


@pytest.mark.slow
async def test_code_of_a_role_that_may_no_longer_create_stops_an_update(machine: Machine) -> None:
    node = await machine.primary()
    await node.sql(LEFT_BEHIND)
    (failure,) = await per_database_steps.update_extensions(node.config)
    assert '"ltree" UPDATE failed' in failure
    assert "could run your function mine()" in failure
    found = await node.sql("""SELECT extname, extversion IN ('1.1', '1.4') FROM pg_extension
      WHERE extnamespace = 'shared'::regnamespace ORDER BY 1""")
    assert found == [("citext", False), ("ltree", True)]


@pytest.mark.slow
async def test_a_major_upgrade_runs_no_marker_as_the_superuser() -> None:
    need("18")
    async with Machine("15") as machine:
        node = await machine.primary(parameters=ALONE)
        await node.sql(OLD_EXTENSIONS)
        await plant(node.config, "postgres", OBJECTS + OWN_MEMBER)
        await major_steps.rehearse(node, 18, [])
        await major_steps.of(node).prepare(18)
        await node.stop()
        await major_steps.of(node).upgrade()
        log = MarkerLog(node.log)
        await major_steps.start_closed(node, 18)
        await major_steps.of(node).finish()
        assert "index" in log.check()
        (warning,) = (await major_steps.of(node).read_progress()).warnings
        assert '"ltree" UPDATE failed' in warning
        assert "could run your function fire()" in warning
        async with open_short_session(node.config) as link:
            moved = "SELECT DISTINCT extnamespace::regnamespace::text FROM pg_extension ORDER BY 1"
            assert await query_rows(link, moved) == [("pg_catalog",), ("public",)]
        assert len(await per_database_steps.update_extensions(node.config)) == 1


@pytest.mark.slow
async def test_code_that_appears_after_the_plan_stops_pg_upgrade() -> None:
    need("18")
    async with Machine("15") as machine:
        node = await start_planted(machine, "")
        await major_steps.of(node).prepare(18)
        async with open_short_session(node.config) as link:
            await query_rows(link, f"SET ROLE app; {LOADED}".encode())
        found = [each.name for each in await major_steps.of(node).find_obstacles(18)]
        assert found == ["domain_check", "constant_call"]
        await node.stop()
        with pytest.raises(UpgradeFailed, match=r"could run code of postgres\.public\.small"):
            await major_steps.of(node).upgrade()


CALLS = {
    "plain": ("slow(id)", False),
    "nested": ("slow(abs(coalesce(id, 0)) + 1)", False),
    "wrapper": ("wrap(id)", False),
    "shielded": ("shield(id)", False),
    "listed": ("joined(ARRAY[1, id])", False),
    "converted": ("joined(ARRAY[id]::int2[]::int[])", False),
    "subscript": ("slow((ARRAY[id])[1])", False),
    "decided": ("slow(CASE WHEN id IS NULL THEN 1 ELSE greatest(nullif(id, 0), 2) END)", False),
    "constant": ("id + slow(1)", True),
    "constants": ("id + joined(ARRAY[1, 2])", True),
    "ignored": ("slow(wrap(id))", False),
    "inlined": ("hide(id)", False),
    "atomic": ("atom(id)", False),
    "undeclared": ("id + loose(1)", True),
    "defaulted": ("usual(id)", True),
}
FUNCTIONS = """
GRANT CREATE ON SCHEMA public TO app; SET ROLE app; SET search_path = public;
CREATE FUNCTION slow(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
CREATE FUNCTION joined(int[]) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
CREATE FUNCTION wrap(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
CREATE FUNCTION hide(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT public.slow(1)';
CREATE FUNCTION atom(int) RETURNS int IMMUTABLE RETURN slow(1);
CREATE FUNCTION loose(int) RETURNS int RETURN $1;
CREATE FUNCTION shield(int) RETURNS int IMMUTABLE SET search_path = public RETURN slow(1);
CREATE FUNCTION usual(int, int = slow(1)) RETURNS int IMMUTABLE LANGUAGE plpgsql
  AS 'BEGIN RETURN 1; END';
CREATE DOMAIN positive AS int CHECK (VALUE > 0); CREATE DOMAIN odd AS int CHECK (slow(VALUE) = 1);
CREATE TABLE planned (id int); CREATE INDEX ordinary ON planned (slow(id)) WHERE slow(id) > 0;
CREATE INDEX computed ON planned ((id + slow(1))); CREATE INDEX partly ON planned (id)
  WHERE id > slow(1); CREATE STATISTICS counted ON (id + slow(1)) FROM planned;
"""


@pytest.mark.slow
async def test_only_what_pg_upgrade_could_run_is_refused(machine: Machine) -> None:
    node = await machine.primary()
    columns = (f"{name} int GENERATED ALWAYS AS ({e}) STORED" for name, (e, _) in CALLS.items())
    async with open_short_session(node.config) as link:
        await query_rows(link, f"{FUNCTIONS} CREATE TABLE t (id int, {', '.join(columns)})".encode())
    found = await gather_facts.find_untrusted_code(node.config)
    refused = {each.rpartition(".")[2].strip('"') for each in found["constant_call"]}
    planned = {"computed", "partly", "counted"}
    assert refused == {name for name, (_, runs) in CALLS.items() if runs} | planned
    assert found["domain_check"] == ("postgres.public.odd",)


DETOURS = """
CREATE TABLE plain (id int PRIMARY KEY CHECK (id > slow(1)), n int DEFAULT slow(1));
CREATE TABLE parent (id int CONSTRAINT inherited CHECK (id > slow(1)));
CREATE TABLE child () INHERITS (parent); CREATE TABLE loop (id int);
CREATE FUNCTION whole(loop) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
ALTER TABLE loop ADD CONSTRAINT looped CHECK (whole(loop) > slow(1));
CREATE TYPE mood AS ENUM ('calm'); CREATE TYPE tone AS ENUM ('low');
CREATE FUNCTION any_kind(anyelement) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
CREATE FUNCTION differs(int, int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS 'BEGIN END';
CREATE FUNCTION agrees(int, int) RETURNS bool STABLE LANGUAGE plpgsql AS 'BEGIN END';
CREATE OPERATOR <<>> (LEFTARG = int, RIGHTARG = int, FUNCTION = differs);
CREATE OPERATOR === (LEFTARG = int, RIGHTARG = int, FUNCTION = agrees, NEGATOR = <<>>);
CREATE FUNCTION hides(int) RETURNS int RETURN any_kind(1);
ALTER TABLE child ADD CONSTRAINT recast CHECK ('calm'::mood::text <> ''),
  ADD CONSTRAINT uncast CHECK ('low'::tone::text <> ''),
  ADD CONSTRAINT overloaded CHECK (any_kind(1) = 1), ADD CONSTRAINT hidden CHECK (hides(id) = 1),
  ADD CONSTRAINT negated CHECK (NOT 1 === 2);
CREATE FUNCTION any_kind(int) RETURNS int IMMUTABLE RETURN slow(1);
CREATE FUNCTION count(mood) RETURNS int IMMUTABLE RETURN slow(1);
CREATE CAST (mood AS int) WITH FUNCTION count(mood) AS IMPLICIT;
CREATE TABLE keyed (m mood CONSTRAINT converted REFERENCES plain, small int2 REFERENCES plain);
"""


@pytest.mark.slow
async def test_what_pg_upgrade_could_reach_by_a_detour_is_refused(machine: Machine) -> None:
    node = await machine.primary()
    async with open_short_session(node.config) as link:
        await query_rows(link, FUNCTIONS.partition("CREATE DOMAIN")[0].encode())
        assert await gather_facts.may_keep_statistics(node.config)
        await query_rows(link, DETOURS)
    assert not await gather_facts.may_keep_statistics(node.config)
    found = await gather_facts.find_untrusted_code(node.config)
    calls, indirect = (
        {each.split(".")[3].split()[0] for each in found[kind]} for kind in ("constant_call", "indirect_call")
    )
    assert calls == {"inherited", "looped"}
    assert indirect == {"recast", "overloaded", "negated", "converted"}


@pytest.mark.slow
async def test_the_application_holds_up_neither_the_stand_in_nor_its_password(
    machine: Machine,
) -> None:
    node = await machine.primary()
    async with await psycopg.AsyncConnection.connect(node.client(), autocommit=True) as app:
        await app.execute(f"SELECT pg_advisory_lock(hashtextextended('{STAND_IN}', 0))".encode())
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            await app.execute("BEGIN; LOCK pg_config IN SHARE MODE")
        ((owner,),) = await node.sql("SELECT 'app'::regrole::oid")

        async def work() -> None:
            async with log_in_like_owner(node.config, "postgres", owner) as link:
                await query_rows(link, "SELECT pg_sleep(0.02)")

        await asyncio.gather(work(), work())
        await app.execute("ROLLBACK; BEGIN; ALTER ROLE app PASSWORD 'mine'")
        await run_psql_script(node.config, "postgres", database_sql.set_password("app", "new"))
        with pytest.raises(psycopg.OperationalError):
            await app.execute("COMMIT")
    await (await psycopg.AsyncConnection.connect(node.client(), password="new")).close()


@pytest.mark.slow
async def test_code_that_is_not_committed_yet_stops_an_extension(machine: Machine) -> None:
    node = await machine.primary()
    await node.sql("GRANT CREATE ON SCHEMA public TO app")
    script = database_sql.create_extension("pg_buffercache", database_sql.AvailableExtension())
    waits = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    async with await psycopg.AsyncConnection.connect(node.client()) as app:
        await app.execute("CREATE FUNCTION public.late() RETURNS int RETURN 1")
        creating = asyncio.create_task(run_psql_script(node.config, "postgres", script))

        async def is_waiting() -> bool:
            return creating.done() or bool(await node.sql(waits))

        await until(is_waiting, "the script to wait for the transaction")
        async with open_short_session(node.config) as other:
            with pytest.raises(ServerRefusedConnection, match="lock timeout"):
                await query_rows(other, "ALTER SCHEMA public RENAME TO swapped")
        await app.commit()
        with pytest.raises(PostgresCommandFailed, match=r"could run your public\.late"):
            await creating
        await app.execute("DROP FUNCTION public.late")
    await run_psql_script(node.config, "postgres", script)
