"""Each client has its own session state, and is pinned to a server only while it needs one."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import psycopg
import pytest
from psycopg.pq import ConnStatus, PGconn

from bench.harness.postgres_servers import HOST, Server
from tests.integration.proxy.frames import SYNC, bind, client, describe, execute, parse, query
from tests.integration.proxy.stage import Stage, staged
from tests.wait import until_blocking

pytestmark = pytest.mark.integration

Connection = psycopg.Connection[tuple[Any, ...]]


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    """A pool with one server, so that a client that keeps it blocks the others."""
    with staged(databases={"*": {"pool_size": 1}}) as made:
        made.server.sql("CREATE ROLE tenant_a", "CREATE ROLE tenant_b", "CREATE ROLE app LOGIN")
        yield made


def both(stage: Stage, stack: ExitStack) -> tuple[Connection, Connection]:
    """Return a connection through the proxy, and a direct one."""
    direct = psycopg.connect(host=HOST, port=stage.server.port, user="postgres", autocommit=True)
    return stack.enter_context(stage.connect()), stack.enter_context(direct)


# ------------------------------------------------------------------------------------- at login


def parameter(port: int, name: str, **options: str) -> str:
    """Return the value of a parameter that a client gets at its login."""
    told = {"host": HOST, "port": str(port), "user": "postgres"} | options
    made = PGconn.connect(" ".join(f"{key}='{value}'" for key, value in told.items()).encode())
    try:
        assert made.status == ConnStatus.OK, made.error_message
        return (made.parameter_status(name.encode()) or b"").decode()
    finally:
        made.finish()


def test_every_encoding_is_told_as_the_server_tells_it(stage: Stage):
    stage.connect().close()
    with stage.server.connect() as direct:
        found = direct.execute("SELECT pg_encoding_to_char(n) FROM generate_series(0, 41) AS n")
        names = [str(name) for (name,) in found if name != "MULE_INTERNAL"]
    assert len(names) > 35
    aliases = ["windows-1253", "Windows 866", "alt", "win", "koi8", "iso_8859_7", "iso-8859-15"]
    for name in [*names, *aliases, "tcvn5712", "unicode", "mskanji", "WINDOWS-949"]:
        ports = stage.server.port, stage.proxy.port
        direct_s, proxied = (parameter(port, "client_encoding", client_encoding=name) for port in ports)
        assert proxied == direct_s, name


def test_settings_of_the_login_hold_as_without_a_proxy(stage: Stage):
    asked = "SELECT 0.1::float8 + 0.2, current_setting('enable_seqscan'), current_setting('work_mem')"
    options = "-c extra_float_digits=0 -fs -S 7MB"
    with ExitStack() as stack:
        rows = []
        for port in (stage.server.port, stage.proxy.port):
            address: dict[str, Any] = {"host": HOST, "port": port, "user": "postgres"}
            one = stack.enter_context(psycopg.connect(**address, options=options, autocommit=True))
            rows.append(one.execute(asked.encode()).fetchone())
        assert rows[0] == rows[1] == (0.3, "off", "7MB")


def test_a_date_style_without_its_order_keeps_the_order_that_held(stage: Stage):
    """PostgreSQL reads 1/2 as the first of February, or as the second of January."""
    with stage.connect(options="-c DateStyle=SQL,DMY") as one, stage.connect() as other:
        one.execute("SELECT set_config('DateStyle', 'Postgres', false)")
        assert other.execute("SHOW DateStyle").fetchone() == ("ISO, MDY",)
        assert one.execute("SHOW DateStyle").fetchone() == ("Postgres, DMY",)
        with stage.connect(options="-c DateStyle=SQL") as third:
            assert third.execute("SHOW DateStyle").fetchone() == ("SQL, MDY",)


@pytest.mark.slow
def test_who_wants_a_primary_is_told_of_one_whatever_server_logged_in_last():
    settings = "max_wal_senders = 5\n"
    with staged(settings=settings) as stage, ExitStack() as stack:
        standby = Server(stage.base, "fra", settings=settings)
        standby.copy(stage.server)
        stack.callback(standby.kill)
        standby.start()
        stage.proxy.front.nodes["fra"] = standby.port
        stage.tell({"config": stage.proxy.config()})
        stage.proxy.news("ams")
        console = stack.enter_context(stage.console())
        stage.connect().close()
        for _ in range(10):
            console("RECONNECT")
            assert parameter(stage.proxy.port, "in_hot_standby") == "off"
        reads = "-c flightmode.target=standby"
        # While no session at the standby is open yet, the primary serves readers too.
        port = stage.proxy.port
        until_blocking(
            lambda: parameter(port, "in_hot_standby", options=reads),
            "a reader is told of the standby",
            equals="on",
        )
        stage.connect(target_session_attrs="read-write").close()


@pytest.mark.slow
def test_who_wants_a_primary_can_read_during_a_full_disk_and_write_after_it():
    setting = "default_transaction_read_only"
    with staged(settings=f"{setting} = on\n") as stage:
        # An application opens all connections of its pool at once.
        with ThreadPoolExecutor(10) as threads:
            logins = [threads.submit(stage.connect, target_session_attrs="read-write") for _ in range(10)]
        for login in logins:
            login.result().close()
        with stage.connect(target_session_attrs="read-write") as during:
            assert during.execute(f"SHOW {setting}").fetchone() == ("on",)
        stage.server.sql(f"ALTER SYSTEM SET {setting} = off", "SELECT pg_reload_conf()")
        with stage.connect(target_session_attrs="read-write") as after:
            until_blocking(lambda: after.execute(f"SHOW {setting}").fetchone(), "writes resume", equals=("off",))
        assert parameter(stage.proxy.port, setting, options=f"-c {setting}=on") == "on"


def test_a_read_only_role_is_told_so_at_its_login(stage: Stage):
    stage.server.sql("CREATE ROLE reader LOGIN", "ALTER ROLE reader SET default_transaction_read_only = on")
    stage.connect(user="reader", target_session_attrs="read-only").close()
    with pytest.raises(psycopg.OperationalError, match="session is read-only"):
        stage.connect(user="reader", target_session_attrs="read-write")


@pytest.mark.slow
def test_who_wants_a_primary_comes_back_when_its_role_may_write_again(stage: Stage):
    setting = "default_transaction_read_only"
    stage.server.sql("CREATE ROLE frozen LOGIN", f"ALTER ROLE frozen SET {setting} = on")

    def tell() -> str:
        with stage.connect(user="frozen") as link:
            return link.info.parameter_status(setting) or ""

    assert tell() == "on"
    stage.server.sql("ALTER ROLE frozen RESET ALL")
    until_blocking(tell, "a login is told that it can write", equals="off")
    with stage.connect(user="frozen", target_session_attrs="read-write") as link:
        assert link.execute(f"SHOW {setting}").fetchone() == ("off",)


@pytest.mark.parametrize("is_seen", [True, False], ids=["here", "elsewhere"])
def test_what_is_altered_for_a_role_reaches_servers_that_were_there(stage: Stage, is_seen: bool):
    stage.server.sql("ALTER ROLE app RESET ALL")
    with stage.connect(user="app") as before:
        assert before.execute("SHOW work_mem").fetchone() == ("4MB",)
        alter = "ALTER ROLE app SET work_mem = '9MB'"
        if is_seen:
            with stage.connect() as operator:
                operator.execute(alter)
        else:
            stage.server.sql(alter)
        for _ in range(5):
            with stage.connect(user="app") as after:
                assert after.execute("SHOW work_mem").fetchone() == ("9MB",)


# ------------------------------------------------------------------------------------ in session


def test_nobody_runs_as_the_tenant_of_another(stage: Stage):
    """`SET SESSION AUTHORIZATION` also resets the role. Npgsql sends it to reuse a connection."""
    who = "SELECT session_user::text, current_user::text, current_setting('role')"
    steps = (
        "SET ROLE tenant_a",
        "SET SESSION AUTHORIZATION DEFAULT",
        "SET ROLE tenant_b",
        "SET SESSION AUTHORIZATION tenant_a",
        "SET ROLE NONE",
        "BEGIN; SET SESSION AUTHORIZATION tenant_b; ROLLBACK",
        "RESET SESSION AUTHORIZATION",
        "SET ROLE tenant_a",
        "RESET ROLE",
        "SET ROLE tenant_b",
        "DISCARD ALL",
    )
    with ExitStack() as stack:
        one, direct = both(stage, stack)
        other = stack.enter_context(stage.connect())
        other.execute("SET ROLE tenant_b")
        for step in steps:
            direct.execute(step.encode())
            one.execute(step.encode())
            assert other.execute(who).fetchone() == ("postgres", "tenant_b", "tenant_b"), step
            assert one.execute(who).fetchone() == direct.execute(who).fetchone(), step


FOLLOWED = {
    "SET statement_timeout = 60_000": "statement_timeout",
    "SET TIME ZONE INTERVAL '+00:00' HOUR TO MINUTE": "timezone",
    "SET TIME ZONE INTERVAL '-05:30'": "timezone",
    "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ ONLY": (
        "default_transaction_isolation"
    ),
    "SELECT current_setting('jit') AS cur, set_config('jit', 'off', false) AS new": "jit",
    "SELECT set_config('work_mem', '5MB', false), set_config('app.x', 'y', false)": "app.x",
}


@pytest.mark.parametrize("sets", FOLLOWED)
def test_a_setting_is_followed_and_costs_no_server(stage: Stage, sets: str):
    shows = f"SELECT current_setting('{FOLLOWED[sets]}')"
    with ExitStack() as stack:
        one, direct = both(stage, stack)
        other = stack.enter_context(stage.connect())
        try:
            direct.execute(sets.encode())
        except psycopg.errors.SyntaxError:
            pytest.skip("this server does not read it")
        one.execute(sets.encode())
        default = other.execute(shows.replace("')", "', true)").encode()).fetchone()
        told = one.execute(shows.encode()).fetchone()
        assert told == direct.execute(shows.encode()).fetchone()
        assert told != default


def test_a_setting_with_a_bound_value_is_followed(stage: Stage):
    with stage.connect() as one, stage.connect() as other:
        for binary in (False, True):
            zone = "Asia/Tokyo" if binary else "Asia/Dili"
            sets = "SELECT set_config('timezone', %s, false)"
            one.execute(sets.replace("%s", "%b" if binary else "%t"), [zone])
            assert other.execute("SHOW timezone").fetchone() != (zone,)
            assert one.execute("SHOW timezone").fetchone() == (zone,)


OVER = {
    "a cursor that is closed": (
        'DECLARE "c" CURSOR WITH HOLD FOR SELECT 1',
        'FETCH ALL FROM "c"',
        'CLOSE "c"',
    ),
    "a table that is dropped": ("CREATE TEMP TABLE t (n int)", "DROP TABLE t"),
    "a table of a transaction": ("BEGIN", "CREATE TEMP TABLE t () ON COMMIT DROP", "COMMIT"),
    "a table that was taken back": ("BEGIN", "CREATE TEMP TABLE t ()", "ROLLBACK"),
    "a lock that is given back": ("SELECT pg_advisory_lock(7)", "SELECT pg_advisory_unlock(7)"),
    "a lock that was not had": ("SELECT pg_try_advisory_lock(8)",),
    "a statement that is deallocated": ("PREPARE p AS SELECT 1", "EXECUTE p", "DEALLOCATE p"),
}


@pytest.mark.parametrize("over", OVER)
def test_what_is_over_binds_nobody_to_a_server(stage: Stage, over: str):
    with ExitStack() as stack:
        one = stack.enter_context(stage.connect())
        other = stack.enter_context(stage.connect())
        if "not had" in over:
            direct = stack.enter_context(stage.server.connect())
            direct.execute("SELECT pg_advisory_lock(8)")
        for statement in OVER[over]:
            one.execute(statement.encode())
        assert other.execute("SELECT 1").fetchone() == (1,)


def test_what_is_not_over_binds_its_client(stage: Stage):
    with stage.connect() as one, stage.connect() as other, stage.console() as console:
        one.execute("CREATE TEMP TABLE kept ()")
        one.execute("CREATE TEMP TABLE goes ()")
        one.execute("DROP TABLE goes")
        assert console.one("SHOW SERVERS", user="postgres")["state"] == "active"
        one.execute("SELECT count(*) FROM kept")
        one.execute("DROP TABLE kept")
        assert other.execute("SELECT 1").fetchone() == (1,)


@pytest.mark.parametrize("is_seen", [True, False], ids=["here", "elsewhere"])
def test_who_prepares_after_a_migration_has_a_plan_from_after_it(stage: Stage, is_seen: bool):
    """As in a rolling deployment, a client that prepared the same SQL before stays connected."""
    text, blind = "SELECT * FROM moved", bind("s") + execute() + SYNC
    with ExitStack() as stack:
        old = stack.enter_context(client(stage.proxy.port))
        migration = stack.enter_context(stage.connect() if is_seen else stage.server.connect())
        migration.execute("DROP TABLE IF EXISTS moved")
        migration.execute("CREATE TABLE moved AS SELECT 1 AS n")
        assert old.ask(parse(text, "s"), SYNC) == ["1", "I"]
        assert old.ask(blind)[-1] == "I"
        migration.execute("ALTER TABLE moved ALTER n TYPE text")
        # The statistics show a session's changes to tables when it ends, or a second later.
        pid = migration.info.backend_pid
        migration.close()
        there = f"SELECT count(*) FROM pg_stat_activity WHERE pid = {pid}"
        until_blocking(lambda: stage.sql(there), "its session has ended", equals=0)
        # The new version of the application connects after the migration.
        new = stack.enter_context(client(stage.proxy.port))
        assert new.ask(query("BEGIN")) == ["BEGIN", "T"]
        assert new.ask(parse(text, "s") + describe("s") + SYNC)[-1] == "T"
        assert new.ask(blind) == ["2", "1", "SELECT 1", "T"]
        assert new.ask(query("COMMIT")) == ["COMMIT", "I"]


@pytest.mark.slow
def test_a_function_that_keeps_something_keeps_its_server(stage: Stage):
    with stage.connect() as one, stage.console() as console:
        one.execute("SELECT pg_create_physical_replication_slot('kept', false, true)")
        time.sleep(0.2)
        assert console.one("SHOW SERVERS", user="postgres")["state"] == "active"
        slots = "SELECT count(*) FROM pg_replication_slots"
        assert one.execute(slots).fetchone() == (1,)
    until_blocking(lambda: stage.sql(slots), "it goes with its client", equals=0)
