"""A staging copy gives nothing of production away.

A copy of the stopped server's directory takes the place of the restore.  As root, the copy runs
as `nobody`.
"""

import os
import socket
import subprocess
import time
from dataclasses import replace
from typing import Any

import psutil
import psycopg
import pytest

from flightmode.errors import MomentUnreachable, PostgresError, RequestWrong
from flightmode.model.backups.backup_archive import BackupKind
from flightmode.model.backups.staging_copy_record import SETTINGS
from flightmode.parts.staging.operations.manage_copies import StagingUpOptions
from flightmode.parts.staging.postgres.build_copy import StagingContentOptions, StagingCopyBuilder
from flightmode.parts.staging.postgres.remove_production_secrets import run_psql_script
from flightmode.postgres.system import postmaster
from tests.integration.postgres_server import HOST, SMALL, Machine, Node
from tests.integration.restore_bench import bench_of
from tests.integration.staging_copy_setup import SECRET, asked, holding, socket_unit, staged
from tests.integration.staging_scrub_setup import TWO_OWNERS
from tests.wait import until

pytestmark = pytest.mark.integration

FAR = f"""
CREATE FOREIGN DATA WRAPPER far OPTIONS (api_key '{SECRET}');
CREATE SERVER far FOREIGN DATA WRAPPER far OPTIONS (host 'far.example', pwd '{SECRET}');
CREATE USER MAPPING FOR app SERVER far OPTIONS (password '{SECRET}');
CREATE FOREIGN TABLE far () SERVER far OPTIONS (token '{SECRET}');
ANALYZE pg_user_mapping, pg_foreign_server;
"""
CLUSTER = f"""
CREATE DATABASE shop OWNER app; CREATE DATABASE wiki; CREATE DATABASE mould IS_TEMPLATE true;
CREATE ROLE admins IN ROLE postgres; CREATE ROLE ada LOGIN CREATEROLE IN ROLE admins;
CREATE ROLE bob LOGIN PASSWORD 'old'; CREATE ROLE "new
line" LOGIN;
GRANT pg_execute_server_program TO app; CREATE ROLE flightmode_definer;
ALTER DATABASE shop SET app.jwt = '{SECRET}'; ALTER ROLE app SET app.key = '{SECRET}';
ALTER ROLE app SET work_mem = '7MB';
ALTER SYSTEM SET ssl_passphrase_command = 'echo {SECRET}';
CREATE TABLE notes AS SELECT '{SECRET}' AS words;
"""
SHOP = f"""
CREATE EXTENSION pg_stat_statements;
GRANT EXECUTE ON FUNCTION pg_read_file(text) TO app;
CREATE FUNCTION "run it"(sql text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS 'BEGIN EXECUTE sql; END';
CREATE SUBSCRIPTION news CONNECTION 'password={SECRET}' PUBLICATION news WITH (connect = false);
SET ROLE app;
CREATE TABLE people AS SELECT i AS id, i % 5 || '@{SECRET}' AS email FROM generate_series(1, 200) i;
CREATE TABLE keys AS SELECT email AS key FROM people;
CREATE TABLE guarded (); ALTER TABLE guarded ENABLE ROW LEVEL SECURITY;
CREATE INDEX ON people (lower(email)); CREATE INDEX ON keys (lower(key));
CREATE STATISTICS pairs ON key, lower(key) FROM keys;
CREATE MATERIALIZED VIEW a AS SELECT DISTINCT email FROM people;
CREATE MATERIALIZED VIEW b AS TABLE a;
ANALYZE people, keys, a, b;
RESET ROLE;
CREATE FUNCTION peek(text) RETURNS text STRICT LANGUAGE internal AS 'pg_read_file_all';
CREATE FUNCTION stamp() RETURNS trigger LANGUAGE c AS 'insert_username', 'insert_username';
CREATE TABLE locked (who text); CREATE TRIGGER signs BEFORE INSERT ON locked FOR EACH ROW EXECUTE FUNCTION stamp(who);
BEGIN; INSERT INTO keys VALUES ('{SECRET}'); LOCK locked; PREPARE TRANSACTION 'late';
"""
SCRUB = f"""
UPDATE people SET email = 'scrubbed' WHERE email LIKE '%{SECRET}'; TRUNCATE keys;
COMMENT ON TABLE keys IS NULL /* {SECRET} */;
SELECT "run it"('CREATE TEMP TABLE ran AS SELECT 1 / (current_user <> ''postgres'')::int');
ALTER ROLE "new
line" PASSWORD 'mine';
"""
UNSCRUBBED = StagingContentOptions(keep_real_data=True)
OF_PRODUCTION = (
    ("max_prepared_transactions", "1"),
    ("shared_preload_libraries", "pg_stat_statements"),
    ("app.token", SECRET),
    ("random_page_cost", "1.5"),
)


def fit_role_name(text: str, major: int) -> str:
    """PostgreSQL 19 allows no line break in the name of a role."""
    return text if major < 19 else text.replace("new\nline", "new\tline")


async def production(machine: Machine) -> Node:
    node = await machine.primary(parameters=(*SMALL, *OF_PRODUCTION))
    cluster = fit_role_name(CLUSTER, machine.flavour.major)
    await run_psql_script(node.config, "postgres", f"SET search_path = public; {cluster}")
    for name, script in (("shop", FAR + SHOP), ("mould", FAR), ("wiki", FAR)):
        await run_psql_script(node.config, name, f"SET search_path = public; {script}")
    await node.sql("ALTER DATABASE wiki ALLOW_CONNECTIONS false")
    return node


@pytest.mark.slow
async def test_nothing_of_production_is_left_in_a_scrubbed_copy(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await production(machine)
    scrub = fit_role_name(SCRUB, machine.flavour.major)
    async with socket_unit(node) as unit, staged(node, unit) as copying:
        made = await copying.create_copy(
            StagingUpOptions(time.time() + 600, wishes=StagingContentOptions(scrub, None, ("ada",)))
        )
        (url,), (pooled,) = made["urls"], made["pooled_urls"]
        assert holding(node.config.data_dir, SECRET) != []
        assert holding(copying.copy.room, SECRET) == [], "rows, statistics, WAL, logs, settings"
        assert await asked(url, "TABLE b") == [("scrubbed",)]
        common = "SELECT most_common_vals::text FROM pg_stats WHERE tablename = 'people'"
        assert ("{scrubbed}",) in await asked(url, common)
        assert await asked(url, "SELECT count(*) FROM pg_stats WHERE tablename = 'keys'") == [(0,)]
        tuned = "SELECT current_setting('work_mem'), current_setting('random_page_cost')"
        assert await asked(url, tuned) == [("7MB", "1.5")]
        far = "SELECT srvoptions FROM pg_foreign_server"
        assert await asked(url, far, dbname="mould") == [(["host=far.example"],)]
        assert await asked(pooled, far, dbname="mould") == [(["host=far.example"],)]
        closed = "SELECT datname::text FROM pg_database WHERE NOT datallowconn ORDER BY 1"
        assert await asked(url, closed) == [("template0",), ("wiki",)]
        notes = "\n".join(made["notes"])
        for each in (
            "'app.jwt', 'app.key', 'app.token'",
            "left out: 'postgres'",
            repr(fit_role_name("new\nline", machine.flavour.major)),
            "superuser: 'run it'",
            "call them: 'peek', 'stamp'",
            "were dropped: 'signs'",
        ):
            assert each in notes
        await check_roles(url, machine.flavour.major)
        if os.geteuid() == 0:
            check_user(node, copying.copy)
        # As on a host, the steward can't delete the files itself, and orders the runner to.
        monkeypatch.setattr("flightmode.parts.staging.postgres.build_copy.can_delete_copy", lambda home: False)
        record = copying.book.read()
        assert record is not None
        copying.book.write(replace(record, until_wall_s=time.time()))
        await until(lambda: copying.book.read() is None, "the copy to expire")
        monkeypatch.undo()
        assert not copying.copy.room.exists()


async def check_roles(url: str, major: int) -> None:
    assert await asked(url, "SELECT count(*) FROM people", user="ada") == [(200,)]
    assert await asked(url, "SELECT 1", user=fit_role_name("new\nline", major), password="mine") == [(1,)]
    for changed in ({"user": "bob"}, {"user": "bob", "password": "old"}, {"user": "postgres"}):
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            await asked(url, "SELECT 1", **changed)
    for user, query in (
        ("ada", "SET ROLE postgres"),
        ("ada", "GRANT pg_execute_server_program TO ada"),
        ("app", "COPY keys FROM PROGRAM 'true'"),
        ("app", "SELECT pg_read_file('PG_VERSION')"),
        ("app", "SELECT \"run it\"('ALTER ROLE app SUPERUSER')"),
        ("app", "SELECT \"run it\"('UPDATE pg_authid SET rolsuper = true')"),
    ):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            await asked(url, query, user=user)
    assert await asked(url, "SELECT \"run it\"('DELETE FROM public.keys')") == [("",)]
    creates = "SELECT rolcreaterole FROM pg_roles WHERE rolname = 'ada'"
    assert await asked(url, creates) == [(major >= 16,)]


def check_user(node: Node, copy: StagingCopyBuilder) -> None:
    """Check that the server and the proxy's process have a user who can't enter production."""
    servers = postmaster.list_processes(copy.scratch.data_dir)
    runner = next(each for each in psutil.Process().children() if str(copy.home) in each.cmdline())
    # The backend of the last query may end at any moment.  `process_iter` skips it then.
    users = {each.pid: each.info["username"] for each in psutil.process_iter(["username"])}
    alive = [users[each.pid] for each in servers if each.pid in users]
    assert (runner.username(), set(alive)) == ("nobody", {"nobody"})
    config, (uid, *_), (gid, *_) = node.config, runner.uids(), runner.gids()
    listens = config.socket_dir / f".s.PGSQL.{config.port}"
    for path in (config.data_dir / "PG_VERSION", config.secrets_dir / "app", listens):
        assert path.exists()
        reads = subprocess.run(["test", "-r", path], user=uid, group=gid, extra_groups=[])
        assert reads.returncode == 1, path


@pytest.mark.slow
async def test_any_failure_leaves_no_copy(machine: Machine) -> None:
    node = await machine.primary()
    async with staged(node) as copying:
        order = StagingUpOptions(time.time() + 600, wishes=UNSCRUBBED)
        with pytest.raises(RequestWrong, match="--role 'postgres'"):
            await copying.create_copy(replace(order, wishes=StagingContentOptions(roles=("postgres",))))
        with pytest.raises(RequestWrong, match="not committed"):
            await copying.create_copy(replace(order, wishes=StagingContentOptions("BEGIN; CREATE TABLE scrubbed ();")))
        await node.sql(TWO_OWNERS)
        with pytest.raises(RequestWrong, match="ran or dropped the function"):
            await copying.create_copy(
                replace(
                    order,
                    wishes=StagingContentOptions("-- keep: postgres.public.accounts\nUPDATE carts SET note = NULL"),
                )
            )
        assert (copying.copy.room.exists(), copying.book.read()) == (False, None)
        broken = replace(copying, proxy=lambda *_: {SETTINGS: "{}"}, opens_s=2.0)
        with pytest.raises(PostgresError, match="the copy was deleted"):
            await broken.create_copy(order)
        assert (copying.copy.room.exists(), copying.book.read()) == (False, None)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((HOST, copying.port))


@pytest.mark.slow
async def test_unreadable_wal_gives_no_copy() -> None:
    """This one restores from a real repository (B1)."""
    async with bench_of() as bench, staged(bench.primary) as copying:
        await bench.archive.prepare()
        await bench.archive.back_up(BackupKind.FULL)
        await bench.store()
        names = []
        for batch in (1, 2, 3):
            await bench.write(batch)
            names.append(await bench.store())
        bench.stored(names[1]).chmod(0)
        restoring = replace(bench.restoring, scratch=copying.copy.scratch)
        with pytest.raises(MomentUnreachable, match=f"{names[1]} can't be read"):
            await replace(copying, restoring=lambda: restoring).create_copy(
                StagingUpOptions(time.time() + 600, wishes=UNSCRUBBED)
            )
        assert (copying.copy.room.exists(), copying.book.read()) == (False, None)


@pytest.mark.slow
async def test_root_follows_no_link_that_the_copys_user_has_made(machine: Machine) -> None:
    if os.geteuid() != 0:
        pytest.skip("only root gives the copy to another user")
    node = await machine.primary()
    config = node.config
    async with staged(node) as copying:
        copy, opens = copying.copy, StagingCopyBuilder._configure_for_clients

        def linked(*arguments: Any) -> None:
            copy.scratch.data_dir.rename(copy.home / "moved")
            copy.scratch.data_dir.symlink_to(config.data_dir)
            opens(*arguments)

        before = (config.data_dir / "postgresql.conf").read_text()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(StagingCopyBuilder, "_configure_for_clients", linked)
            with pytest.raises(PermissionError):
                await replace(copying, opens_s=1.0).create_copy(StagingUpOptions(time.time() + 600, wishes=UNSCRUBBED))
        assert (config.data_dir / "postgresql.conf").read_text() == before
