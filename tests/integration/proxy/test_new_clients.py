"""A new client gets what a new direct connection gets, whatever has changed since its server logged in."""

from collections.abc import Iterator
from itertools import count

import pytest

from tests.integration.proxy.frames import SYNC, bind, client, execute, fields, parse, query
from tests.integration.proxy.hidden_state_setup import MAJORS
from tests.integration.proxy.replay.library_setup import SANITIZERS, programs
from tests.integration.proxy.stage import Stage, staged

pytestmark = pytest.mark.integration
slow = pytest.mark.slow

PRICES = """CREATE TABLE items AS SELECT 1 AS price;
CREATE FUNCTION reprice(n numeric) RETURNS numeric LANGUAGE plpgsql {} AS
  'DECLARE p items.price%TYPE := n; BEGIN RETURN p; END'"""
WIDER_PRICE = "ALTER TABLE items ALTER price TYPE numeric"
REPRICE = "SELECT reprice(9.99)"
ORDERS = """CREATE TABLE orders (id int); CREATE TABLE log (id bigint);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql {} AS 'BEGIN INSERT INTO log VALUES (NEW.id); RETURN NEW; END';
CREATE TRIGGER note AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION note()"""
WIDER_ID = "ALTER TABLE orders ALTER id TYPE bigint"
ORDER = "INSERT INTO orders VALUES (1)"
MIGRATIONS = {
    "column_type": (PRICES.format(""), WIDER_PRICE, REPRICE),
    "set_clause": (PRICES.format("SET work_mem = '5MB'"), WIDER_PRICE, REPRICE),
    "trigger": (ORDERS.format(""), WIDER_ID, ORDER),
    "security_definer_trigger": (ORDERS.format("SECURITY DEFINER"), WIDER_ID, ORDER),
    "check_of_a_domain": (
        "CREATE FUNCTION most() RETURNS int IMMUTABLE RETURN 50;"
        " CREATE DOMAIN share AS int CHECK (VALUE <= most()); CREATE TABLE shares (a share);"
        " CREATE FUNCTION fits() RETURNS bool LANGUAGE plpgsql AS"
        " 'BEGIN INSERT INTO shares VALUES (40); RETURN true; EXCEPTION WHEN check_violation THEN RETURN false; END'",
        "CREATE OR REPLACE FUNCTION most() RETURNS int IMMUTABLE RETURN 30",
        "SELECT fits()",
    ),
    "renamed_domain": (
        "CREATE DOMAIN amount AS int; CREATE DOMAIN exact AS numeric;"
        " CREATE FUNCTION reprice(n numeric) RETURNS numeric LANGUAGE plpgsql AS"
        " 'DECLARE p amount := n; BEGIN RETURN p; END'",
        "ALTER DOMAIN amount RENAME TO whole; ALTER DOMAIN exact RENAME TO amount",
        REPRICE,
    ),
    "text_search": (
        "CREATE TEXT SEARCH CONFIGURATION words (COPY = simple); CREATE FUNCTION stem() RETURNS text"
        " LANGUAGE plpgsql AS $$DECLARE word text := 'cats'; BEGIN RETURN to_tsvector('words', word); END$$",
        "DROP TEXT SEARCH CONFIGURATION words; CREATE TEXT SEARCH CONFIGURATION words (COPY = english)",
        "SELECT stem()",
    ),
    "enum": (
        "CREATE TYPE mood AS ENUM ('ok');"
        " CREATE FUNCTION feel() RETURNS text LANGUAGE plpgsql AS $$DECLARE m mood := 'ok'; BEGIN RETURN m; END$$",
        "DROP TYPE mood; CREATE TYPE mood AS ENUM ('sad', 'ok')",
        "SELECT feel()",
    ),
}
"""For each migration: the schema before it, its SQL, and a statement that it changes."""
OTHER_BUILDS = ("15 plain", *(f"{major} sanitized" for major in MAJORS))
_ROLES = count()


@pytest.fixture(scope="module", params=["15", *(pytest.param(build, marks=slow) for build in OTHER_BUILDS)])
def stage(request: pytest.FixtureRequest) -> Iterator[Stage]:
    major, _, build = request.param.partition(" ")
    flags = SANITIZERS if build == "sanitized" else ()
    with staged(bin_dir=programs(major), library_flags=flags, server_library=build != "plain", pool_size=1) as made:
        yield made


class Application:
    """A role with a schema and a pool of its own. Each statement comes from a new client."""

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self.user = f"app_{next(_ROLES)}"
        stage.server.sql(f"CREATE ROLE {self.user} LOGIN; CREATE SCHEMA AUTHORIZATION {self.user}")

    def proxied(self, sql: str, **startup: str) -> list[str]:
        with client(self.stage.proxy.port, user=self.user, **startup) as wire:
            return wire.ask(query(sql))

    def direct(self, sql: str, **startup: str) -> list[str]:
        with client(self.stage.server.port, user=self.user, **startup) as wire:
            return wire.ask(query(sql))

    def compare(self, sql: str, **startup: str) -> None:
        expected = self.direct(sql, **startup)
        assert not expected[-2][:2].isdigit(), expected
        assert self.proxied(sql, **startup) == expected

    def backend(self) -> str:
        with client(self.stage.proxy.port, user=self.user) as wire:
            pid = wire.ask(query("SELECT pg_backend_pid()"))[1]
            wire.ask(query("SELECT 1"))  # Without the library, a server is checked after a call, or else closed.
        return pid


@pytest.fixture
def app(stage: Stage) -> Application:
    return Application(stage)


@pytest.fixture
def library(app: Application) -> None:
    if "flightmode_1" not in app.proxied("SHOW local_preload_libraries"):
        pytest.skip("only the library can see this")


@pytest.mark.parametrize("migration", MIGRATIONS)
@pytest.mark.parametrize("way", ["direct", "proxied"])
def test_a_function_is_compiled_for_the_schema_after_a_migration(app: Application, migration: str, way: str) -> None:
    schema, change, statement = MIGRATIONS[migration]
    app.direct(schema)
    app.compare(statement)
    getattr(app, way)(change)
    app.compare(statement)


def test_a_function_that_was_only_created_on_a_server_is_compiled_again(app: Application) -> None:
    app.proxied(PRICES.format(""))
    app.direct(WIDER_PRICE)
    app.compare(REPRICE)


@pytest.mark.usefixtures("library")
def test_a_migration_sees_its_own_change_and_leaves_nothing_after_its_rollback(app: Application) -> None:
    app.direct(PRICES.format(""))
    for sql in (REPRICE, f"BEGIN; {WIDER_PRICE}; {REPRICE}; ROLLBACK", REPRICE):
        app.compare(sql)


@pytest.mark.usefixtures("library")
def test_a_function_is_compiled_under_the_settings_of_its_caller(app: Application) -> None:
    other = Application(app.stage)
    other.direct(f"GRANT USAGE ON SCHEMA {other.user} TO PUBLIC; CREATE TABLE items AS SELECT 1.0 AS price")
    app.direct(PRICES.format(""))
    app.direct(
        "CREATE FUNCTION midnight() RETURNS numeric LANGUAGE plpgsql"
        " AS $$BEGIN RETURN extract(epoch FROM timestamptz '2020-01-01'); END$$;"
        " CREATE FUNCTION in_sql() RETURNS numeric LANGUAGE sql STRICT SECURITY DEFINER"
        " AS $$SELECT extract(epoch FROM timestamptz '2020-01-01')$$"
    )
    for _ in range(2):
        for startup in ({}, {"search_path": f"{other.user},{app.user}"}, {"timezone": "Asia/Tokyo"}):
            app.compare(f"{REPRICE}, midnight(), in_sql()", **startup)
    app.compare("SELECT set_config('timezone', 'Asia/Dili', true), midnight()")
    app.compare("SELECT midnight()")


@pytest.mark.usefixtures("library")
def test_a_compilation_that_fails_leaves_nothing_that_a_cached_caller_could_run(app: Application) -> None:
    """The type cache keeps its pointer to the function of a range, and the planner calls that."""
    app.direct(
        "CREATE DOMAIN amount AS float8; CREATE FUNCTION diff(a int, b int) RETURNS float8 IMMUTABLE LANGUAGE plpgsql"
        " AS 'DECLARE x amount := a - b; BEGIN RETURN x; END';"
        " CREATE TYPE span AS RANGE (subtype = int, subtype_diff = diff);"
        " CREATE TABLE spans AS SELECT span(n, n + 5) AS s FROM generate_series(1, 300) AS n; ANALYZE spans"
    )
    backend = app.backend()
    for _ in range(2):
        app.compare("SELECT count(*) FROM spans WHERE s <@ span(100, 200)")
        assert app.proxied(f"SELECT {app.user}.diff(2, 1)", search_path="pg_catalog")[-2] == "42704"
    assert app.backend() == backend


@pytest.mark.usefixtures("library")
def test_no_function_stays_compiled_for_a_temporary_table_that_was_rolled_back(app: Application) -> None:
    app.direct(f"{PRICES.format('')}; {WIDER_PRICE}")
    app.proxied("CREATE TEMP TABLE first () ON COMMIT DROP")
    app.compare(f"BEGIN; CREATE TEMP TABLE items (price int); {REPRICE}; ROLLBACK")
    app.compare(REPRICE)


@pytest.mark.usefixtures("library")
def test_a_function_is_not_compiled_again_within_its_transaction(app: Application) -> None:
    """That would take more memory for each row."""
    app.direct(PRICES.format(""))
    app.direct(
        f"CREATE FUNCTION outer_one() RETURNS numeric LANGUAGE plpgsql AS 'BEGIN RETURN {app.user}.reprice(1); END'"
    )
    elsewhere = f"SET LOCAL search_path = public; SELECT {app.user}.reprice(1); RESET search_path"
    app.compare(f"BEGIN; SELECT outer_one(); {elsewhere}; SELECT outer_one(); COMMIT")


@pytest.mark.usefixtures("library")
@pytest.mark.parametrize(
    "body", ["RETURN current_setting(name)", "LANGUAGE plpgsql AS 'BEGIN RETURN CURRENT_SETTING(name, true); END'"]
)
def test_no_plan_keeps_the_tenant_of_a_function_that_is_wrongly_immutable(app: Application, body: str) -> None:
    app.direct(
        f"CREATE FUNCTION claim(name text) RETURNS text IMMUTABLE {body};"
        " CREATE FUNCTION whose() RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN claim('app.tenant'); END$$"
    )
    for tenant in "123":
        app.compare("SELECT whose()", options=f"-c app.tenant={tenant}")


@pytest.mark.usefixtures("library")
@pytest.mark.parametrize("sql", ["SELECT timestamp 'now'", "SELECT stamp()"])
def test_no_plan_keeps_the_time_of_an_earlier_client(app: Application, sql: str) -> None:
    app.direct("CREATE FUNCTION stamp() RETURNS timestamp LANGUAGE plpgsql AS $$BEGIN RETURN timestamp 'now'; END$$")
    port = app.stage.proxy.port
    with client(port, user=app.user) as one, client(port, user=app.user) as two:
        first, second = (wire.ask(parse(sql, "s"), bind("s"), execute(), SYNC)[2] for wire in (one, two))
    assert first < second


def test_ordinary_ddl_costs_no_login(app: Application) -> None:
    app.direct(PRICES.format(""))
    backend = app.backend()
    app.direct("CREATE TEMP TABLE scratch (a int PRIMARY KEY); ALTER TABLE scratch ADD b int")
    app.direct("CREATE INDEX ON items (price); ANALYZE items; TRUNCATE items")
    assert app.backend() == backend


@pytest.mark.usefixtures("library")
def test_the_temporary_tables_of_others_are_no_change_of_the_schema(app: Application) -> None:
    def count_changes() -> str:
        return app.proxied("SHOW flightmode.baseline")[1].split()[2]

    with client(app.stage.server.port, user=app.user) as neighbour:
        neighbour.ask(query("CREATE TEMP TABLE first (); CREATE TABLE items (price int)"))
        before = count_changes()
        neighbour.ask(query("CREATE TEMP TABLE scratch (a int PRIMARY KEY); DROP TABLE first"))
        assert count_changes() == before
        neighbour.ask(query(WIDER_PRICE))
        assert count_changes() != before


@pytest.mark.usefixtures("library")
def test_the_temporary_tables_of_others_hide_no_migration(app: Application) -> None:
    """The library remembers only 64 changes of tables, and the migration comes after those."""
    with client(app.stage.server.port, user=app.user) as neighbour:
        neighbour.ask(query(f"CREATE TEMP TABLE scratch (a int); {PRICES.format('')}"))
        app.compare(REPRICE)
        neighbour.ask(query("BEGIN; TRUNCATE scratch; COMMIT;" * 100))
        app.direct(WIDER_PRICE)
        app.compare(REPRICE)


@pytest.mark.usefixtures("library")
def test_a_granted_role_costs_no_login(app: Application) -> None:
    backend = app.backend()
    app.stage.server.sql(f"CREATE ROLE signed_up_{app.user} ROLE {app.user}")
    assert app.backend() == backend


@pytest.mark.usefixtures("library")
def test_a_migration_costs_no_login(app: Application) -> None:
    app.direct(PRICES.format(""))
    backend = app.backend()
    for sql in (REPRICE, "CREATE TEMP TABLE scratch () ON COMMIT DROP", WIDER_PRICE, REPRICE):
        app.proxied(sql)
    assert app.backend() == backend


@pytest.mark.parametrize(
    ("revoke", "grant", "sqlstate"),
    [
        ("REVOKE CONNECT ON DATABASE postgres FROM PUBLIC", "GRANT CONNECT ON DATABASE postgres TO PUBLIC", "42501"),
        ("ALTER ROLE {} NOLOGIN", "ALTER ROLE {} LOGIN", "28000"),
        ("ALTER ROLE {} CONNECTION LIMIT 0", "ALTER ROLE {} CONNECTION LIMIT -1", "53300"),
    ],
)
def test_a_revoked_login_stops_new_clients_only(app: Application, revoke: str, grant: str, sqlstate: str) -> None:
    with client(app.stage.proxy.port, user=app.user) as old:
        old.ask(query("SELECT 1"))
        app.stage.server.sql(revoke.format(app.user))
        try:
            for _ in range(2):
                with client(app.stage.proxy.port, user=app.user) as new:
                    new.send(query("SELECT 1"))
                    error = fields(new.next()[1])
                    assert (error["V"], error["C"]) == ("FATAL", sqlstate)
            assert old.ask(query("SELECT 1"))[1] == "1"
        finally:
            app.stage.server.sql(grant.format(app.user))
    app.compare("SELECT 1")


def test_a_revoked_role_is_not_taken_over_from_an_earlier_client(app: Application) -> None:
    app.stage.server.sql(f"CREATE ROLE boss_of_{app.user} ROLE {app.user}")
    app.stage.server.sql(f"ALTER ROLE {app.user} SET role = boss_of_{app.user}")
    app.compare("SELECT current_user")
    app.stage.server.sql(f"REVOKE boss_of_{app.user} FROM {app.user}")
    assert app.proxied("SELECT current_user")[1] == app.user


@pytest.mark.usefixtures("library")
def test_a_server_runs_nothing_as_a_role_that_was_revoked(app: Application) -> None:
    app.stage.server.sql(f"CREATE ROLE chief_of_{app.user} ROLE {app.user}")
    with client(app.stage.proxy.port, user=app.user) as wire:
        wire.ask(query(f"SET ROLE chief_of_{app.user}"))
        app.stage.server.sql(f"REVOKE chief_of_{app.user} FROM {app.user}")
        assert wire.ask(query("SELECT current_user"))[-2] == "42501"


def test_a_setting_is_not_taken_over_after_its_privilege_is_revoked(app: Application) -> None:
    if app.direct("SHOW server_version_num")[1] < "15":
        pytest.skip("PostgreSQL 14 has no privileges on parameters")
    group = f"replicas_{app.user}"
    app.stage.server.sql(
        f"CREATE ROLE {group} ROLE {app.user}; GRANT SET ON PARAMETER session_replication_role TO {group}"
    )
    app.compare("SHOW session_replication_role", session_replication_role="replica")
    app.stage.server.sql(f"REVOKE {group} FROM {app.user}")
    with client(app.stage.proxy.port, user=app.user, session_replication_role="replica") as wire:
        wire.send(query("SHOW session_replication_role"))
        assert fields(wire.next()[1])["C"] == "42501"


def test_a_new_role_gets_no_server_of_an_old_one_with_its_name(app: Application) -> None:
    app.backend()
    app.stage.server.sql(f"ALTER ROLE {app.user} RENAME TO former_{app.user}; CREATE ROLE {app.user} LOGIN")
    app.compare("SELECT current_user")


def test_a_former_superuser_cannot_become_another_user(app: Application) -> None:
    app.stage.server.sql(f"ALTER ROLE {app.user} SUPERUSER")
    app.backend()
    app.stage.server.sql(f"ALTER ROLE {app.user} NOSUPERUSER")
    assert app.proxied("SET SESSION AUTHORIZATION postgres") == ["42501", "I"]


@pytest.mark.slow
def test_a_new_server_does_not_hide_that_the_others_have_old_defaults() -> None:
    with staged(pool_size=2) as stage, stage.connect() as busy:
        with busy.transaction():
            stage.server.sql("ALTER DATABASE postgres SET app.currency = 'EUR'")
            new = stage.connect()
            new.execute("SELECT 1")
        with new, busy.transaction(), new.transaction():
            shown = [one.execute("SELECT current_setting('app.currency', true)").fetchone() for one in (busy, new)]
        assert shown == [("EUR",), ("EUR",)]
