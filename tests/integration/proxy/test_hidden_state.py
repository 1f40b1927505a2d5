"""State that no statement shows stays with its client, and binds it to a server only while it must."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from bench.harness.postgres_servers import HOST
from tests.integration.proxy.frames import SYNC, Wire, bind, client, execute, frame, parse, query, words
from tests.integration.proxy.hidden_state_setup import MAJORS, answer
from tests.integration.proxy.replay.library_setup import programs
from tests.integration.proxy.stage import Stage, staged

pytestmark = pytest.mark.integration
slow = pytest.mark.slow

SCHEMA = """
CREATE ROLE limited; CREATE ROLE app LOGIN IN ROLE limited;
CREATE EXTENSION pg_trgm; CREATE EXTENSION dblink;
CREATE TABLE todo (sql text);
CREATE FUNCTION run() RETURNS int LANGUAGE plpgsql AS $$BEGIN EXECUTE (TABLE todo); RETURN 1; END$$;
CREATE FUNCTION as_owner(sql text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS $$BEGIN EXECUTE sql; END$$;
CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM run(); RETURN NEW; END$$;
CREATE VIEW viewed AS SELECT run();
CREATE VIEW built_in AS SELECT set_config('app.tenant', 'view', false), pg_try_advisory_lock_shared(1);
CREATE TABLE defaulted (n int DEFAULT run());
CREATE TABLE triggered ();
CREATE CONSTRAINT TRIGGER t AFTER INSERT ON triggered INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION fire();
CREATE TABLE guarded AS SELECT 1;
ALTER TABLE guarded ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON guarded USING (run() = 1);
GRANT ALL ON ALL TABLES IN SCHEMA public TO PUBLIC;
"""
LOOK = query(
    "SELECT nullif(current_setting('app.tenant', true), '')::bytea, current_user, show_limit(),"
    " current_setting('work_mem'), current_setting('TimeZone'), current_setting('session_replication_role'),"
    " to_regclass('mine'), to_regtype('kind'), array(SELECT pg_listening_channels()), dblink_get_connections(),"
    " array(SELECT objid FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()),"
    " array(SELECT name FROM pg_cursors), array(SELECT name FROM pg_prepared_statements WHERE from_sql)"
)
WAYS = (
    ["SELECT run()"],
    ["TABLE viewed"],
    ["TABLE guarded"],
    ["INSERT INTO defaulted DEFAULT VALUES"],
    ["BEGIN", "INSERT INTO triggered DEFAULT VALUES", "COMMIT"],
    ["SELECT 1 / (run() - 1)"],
    ["BEGIN", "TABLE viewed", "ROLLBACK"],
)
SETTINGS = (
    "SET app.tenant = 'it''s 1'",
    "SET ROLE limited",
    "SET work_mem = '5MB'; SET TIME ZONE 'Asia/Dili'",
    "SELECT set_limit(0.9)",
)
OBJECTS = {
    "CREATE TEMP TABLE mine ()": "DROP TABLE IF EXISTS mine",
    "CREATE DOMAIN pg_temp.kind AS int": "DISCARD TEMP",
    "SELECT pg_advisory_lock_shared(1)": "SELECT pg_advisory_unlock_shared(1)",
    "DECLARE c CURSOR WITH HOLD FOR SELECT 1": "CLOSE ALL",
    "PREPARE p AS SELECT 1": "DEALLOCATE p",
    "LISTEN jobs": "UNLISTEN jobs",
    "SELECT as_owner('SET session_replication_role = local')": "RESET ALL",
    "SELECT set_config('app.tenant', repeat('x', 200000), false)": "RESET app.tenant",
}
"""What pins, and what ends that pin."""


@pytest.fixture(scope="module", params=[pytest.param(one, marks=[] if one == "15" else slow) for one in MAJORS])
def stage(request: pytest.FixtureRequest) -> Iterator[Stage]:
    with staged(bin_dir=programs(request.param)) as made:
        made.server.sql(SCHEMA)
        yield made


@pytest.fixture(scope="module")
def plain() -> Iterator[Stage]:
    with staged(server_library=False) as made:
        made.server.sql(SCHEMA)
        yield made


class Clients:
    """A client, its twin on a direct connection, and a neighbour, who gets the server that was freed last."""

    def __init__(self, stage: Stage, stack: ExitStack, hidden: str, **startup: str) -> None:
        self.console = stack.enter_context(stage.console())
        stage.server.sql(f"DELETE FROM todo; INSERT INTO todo VALUES ($a${hidden}$a$)")
        self.own: Wire = stack.enter_context(client(stage.proxy.port, user="app", **startup))
        self.twin: Wire = stack.enter_context(client(stage.server.port, user="app", **startup))
        self.other: Wire = stack.enter_context(client(stage.proxy.port, user="app"))
        with client(stage.server.port, user="app") as new:
            self.untouched = new.ask(LOOK)
        assert self.untouched[-2:] == ["SELECT 1", "I"]

    def run(self, *statements: str) -> None:
        for statement in statements:
            assert answer(self.own, query(statement)) == answer(self.twin, query(statement)), statement
        assert self.other.ask(LOOK) == self.untouched, statements

    def compare(self, *statements: str) -> None:
        self.run(*statements)
        assert answer(self.own, LOOK) == answer(self.twin, LOOK), statements

    def is_pinned(self) -> bool:
        return bool(self.console.one("SHOW POOLS", user="app")["sv_active"])


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as made:
        yield made


@pytest.mark.parametrize("hidden", [SETTINGS[0], *(pytest.param(one, marks=slow) for one in (*SETTINGS[1:], *OBJECTS))])
def test_each_kind_of_state_stays_with_its_client_however_it_was_made(stage: Stage, hidden: str) -> None:
    for way in WAYS:
        with ExitStack() as stack:
            clients = Clients(stage, stack, hidden)
            clients.compare(*way)
            assert way in WAYS[-2:] or clients.twin.ask(LOOK) != clients.untouched
            if hidden in OBJECTS:
                clients.compare(OBJECTS[hidden])
            assert not clients.is_pinned(), way


@slow
@pytest.mark.parametrize("hidden", [*SETTINGS, *OBJECTS])
def test_without_the_library_no_state_reaches_another_client(plain: Stage, hidden: str) -> None:
    for way in WAYS:
        with ExitStack() as stack:
            clients = Clients(plain, stack, hidden)
            (clients.compare if "run()" in way[0] else clients.run)(*way)


@slow
@pytest.mark.parametrize(
    ("hidden", "statements"),
    [
        ("SET app.tenant = 2", ["SET app.tenant = 1; SELECT run()"]),
        ("SET app.tenant = 2", ["SET app.tenant = 2", "SET app.tenant = 1; SELECT run()"]),
        ("SET app.tenant = 2", ["RESET ALL; SELECT run()"]),
        ("RESET ALL", ["SET work_mem = '5MB'; SELECT run()"]),
        ("RESET app.tenant", ["SET app.tenant = 1", "TABLE viewed"]),
        ("CREATE TEMP TABLE mine () ON COMMIT DROP", ["TABLE viewed"]),
        ("", ["SELECT set_config('app.tenant', CAST('1' AS text), false)"]),
        ("", ["SELECT set_config('app.tenant', CAST('1' AS text), false)", "RESET ALL"]),
        ("", ["SELECT set_limit(0.7)"]),
        ("", ["DO $$BEGIN SET app.tenant = 1; COMMIT; SET app.tenant = 2; RAISE 'no'; END$$"]),
        ("", ["BEGIN", "SET TRANSACTION READ ONLY", "COMMIT", "CREATE TEMP TABLE mine ()", "DROP TABLE mine"]),
        ("", ["SELECT 'unclosed"]),
        ("", ["SELECT setseed(0.5)", "DISCARD ALL"]),
    ],
)
def test_the_last_value_holds_and_needs_no_server(
    stage: Stage, stack: ExitStack, hidden: str, statements: list[str]
) -> None:
    clients = Clients(stage, stack, hidden, options="-c app.tenant=7")
    clients.compare(*statements)
    assert not clients.is_pinned()


def test_a_setting_that_cannot_move_pins_among_others_that_can(stage: Stage, stack: ExitStack) -> None:
    """It is in the middle of the server's report, both by name and by time."""
    settings = "SET app.tenant = 1; SET session_replication_role = local; SET work_mem = 5000"
    clients = Clients(stage, stack, f"SELECT as_owner('{settings}')")
    clients.compare("TABLE viewed")
    assert clients.is_pinned()


def test_a_view_of_built_in_functions_is_seen_with_a_cached_plan(stage: Stage, stack: ExitStack) -> None:
    clients = Clients(stage, stack, "")
    for prepares in (parse("TABLE built_in", "s"), b"", b""):
        request = prepares + bind("s") + execute() + SYNC
        assert clients.own.ask(request) == clients.twin.ask(request)
        clients.compare()
        clients.compare("RESET ALL; SELECT pg_advisory_unlock_all()")


@slow
@pytest.mark.parametrize("hidden", ["SELECT setseed(0.5)", "SET LOCAL seed = 0.5"])
def test_a_seed_stays_with_its_client(stage: Stage, stack: ExitStack, hidden: str) -> None:
    clients = Clients(stage, stack, hidden)
    clients.run("TABLE viewed")
    clients.other.ask(query("SELECT random()"))
    clients.run("SELECT random()")


@slow
def test_a_dblink_connection_reaches_nobody_even_after_discard_all(stage: Stage, stack: ExitStack) -> None:
    target = f"host={HOST} port={stage.server.port} user=postgres"
    clients = Clients(stage, stack, f"SELECT as_owner($$SELECT dblink_connect('link', '{target}')$$)")
    clients.compare("TABLE viewed")
    assert "{link}" in clients.own.ask(LOOK)[1]
    clients.run("DISCARD ALL")


@slow
def test_a_hidden_deallocate_takes_no_statement_from_another_client(stage: Stage, stack: ExitStack) -> None:
    clients = Clients(stage, stack, "DEALLOCATE ALL")
    clients.other.ask(parse("SELECT 5", "s"), bind("s"), execute(), SYNC)
    clients.run("TABLE viewed")
    assert clients.other.ask(bind("s"), execute(), SYNC) == ["2", "5", "SELECT 1", "I"]


@slow
def test_a_hidden_listen_delivers_from_its_own_transaction_on(stage: Stage, stack: ExitStack) -> None:
    own = Clients(stage, stack, "LISTEN jobs; NOTIFY jobs").own
    own.send(query("TABLE viewed"))
    assert "A" in dict(own.until_ready())
    stage.server.sql("NOTIFY jobs")
    assert own.next()[0] == "A"


@slow
def test_a_cursor_that_has_failed_pins_until_a_message_closes_it(stage: Stage, stack: ExitStack) -> None:
    clients = Clients(stage, stack, "")
    clients.compare("DECLARE c NO SCROLL CURSOR WITH HOLD FOR SELECT 1", "FETCH ALL c", "FETCH BACKWARD 1 c")
    assert clients.is_pinned()
    clients.own.ask(frame(b"C", b"Pc\0"), SYNC)
    assert not clients.is_pinned()


@slow
def test_each_request_of_a_pipeline_counts(stage: Stage, stack: ExitStack) -> None:
    clients = Clients(stage, stack, "SET app.tenant = 2")
    requests = ["SET app.tenant = 1", "TABLE viewed", "CREATE TEMP TABLE mine ()", "SELECT 1/0", "DROP TABLE mine"]
    for wire in (clients.own, clients.twin):
        wire.send(*map(query, requests))
    for _ in requests:
        assert words(clients.own.until_ready()) == words(clients.twin.until_ready())
    clients.compare()
    assert not clients.is_pinned()


@slow
def test_a_hundred_tenants_share_a_small_pool(stage: Stage, stack: ExitStack) -> None:
    tenants = [stack.enter_context(client(stage.proxy.port, user="app")) for _ in range(100)]
    for number, wire in enumerate(tenants):
        wire.ask(query(f"SELECT as_owner('SET app.tenant = {number}')"))
    assert [int(wire.ask(query("SHOW app.tenant"))[1]) for wire in tenants] == list(range(100))
