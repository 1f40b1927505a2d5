"""A shared session acts as if its client had opened it: RESET, `currval()` and notices are that client's."""

from collections.abc import Iterator

import pytest

from tests.integration.proxy.frames import SYNC, bind, client, execute, extended, frame, parse, query, words
from tests.integration.proxy.replay.test_library import SANITIZERS, programs
from tests.integration.proxy.stage import Stage, staged
from tests.integration.proxy.test_hidden_state import MAJORS, answer

pytestmark = pytest.mark.integration
slow = pytest.mark.slow

SCHEMA = """
CREATE ROLE limited; CREATE ROLE app LOGIN IN ROLE limited;
CREATE FUNCTION run(sql text) RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE sql; END$$;
CREATE FUNCTION as_owner(sql text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS $$BEGIN EXECUTE sql; END$$;
CREATE FUNCTION last_id() RETURNS bigint LANGUAGE plpgsql AS $$BEGIN RETURN lastval(); END$$;
CREATE SEQUENCE ids; CREATE SEQUENCE others;
"""
OPTIONS = '-c role=limited -c search_path="A,b",public -c app.tenant=7=é -c app.empty= -c work_mem=5MB'
LOOK = "SELECT current_user, " + ", ".join(
    f"nullif(current_setting('{name}', true), '')" for name in ("search_path", "app.tenant", "work_mem")
)
RESETS = (
    "RESET ROLE",
    "RESET ALL",
    "RESET SESSION AUTHORIZATION",
    "SET search_path TO DEFAULT",
    "SET LOCAL app.tenant TO DEFAULT",
)
HIDDEN_RESETS = (
    "SELECT run('RESET ROLE')",
    "SELECT as_owner('RESET ALL')",
    "SELECT as_owner('RESET flightmode.startup'); RESET ROLE",
    "SELECT set_config('app.tenant', NULL, false) IS NULL",
    "SELECT set_config('role', NULL, true) IS NULL",
    "DO $$DECLARE v text; BEGIN v := set_config('app.tenant', NULL, false); END$$",
)


@pytest.fixture(scope="module", params=["15", *(pytest.param(f"{one} sanitized", marks=slow) for one in MAJORS)])
def stage(request: pytest.FixtureRequest) -> Iterator[Stage]:
    major, *sanitized = request.param.split()
    with staged(bin_dir=programs(major), library_flags=SANITIZERS if sanitized else (), pool_size=1) as made:
        made.server.sql(SCHEMA)
        yield made


@pytest.mark.parametrize("reset", [*RESETS, *HIDDEN_RESETS])
def test_a_reset_returns_to_the_startup_value_at_once(stage: Stage, reset: str) -> None:
    changes = "SET app.tenant = 8; SET search_path = public"
    with (
        client(stage.proxy.port, user="app", options=OPTIONS) as own,
        client(stage.server.port, user="app", options=OPTIONS) as twin,
        client(stage.proxy.port, user="app") as other,
    ):
        untouched = other.ask(query(LOOK))
        for statements in (
            ["BEGIN", reset, LOOK, "COMMIT"],
            [changes, "BEGIN", reset, LOOK, "ROLLBACK"],
            [f"{reset}; {LOOK}"],
            ["DISCARD ALL"],
        ):
            for sql in statements:
                assert own.ask(query(sql)) == twin.ask(query(sql)), (statements, sql)
            assert other.ask(query(f"RESET ALL; RESET ROLE; {LOOK}"))[2:] == untouched
            assert own.ask(query(LOOK)) == twin.ask(query(LOOK)), statements


def test_a_function_behind_a_set_config_takes_no_memory_for_each_row(stage: Stage) -> None:
    stage.server.sql("CREATE FUNCTION same(n int) RETURNS int LANGUAGE sql SECURITY DEFINER AS 'SELECT n'")
    used = "(SELECT sum(total_bytes) FROM pg_backend_memory_contexts)"
    with client(stage.proxy.port, options=f"-c app.long={'x' * 4000}") as wire:
        wire.ask(query("BEGIN; SELECT set_config('app.tenant', '1', true)"))
        answer = wire.ask(query(f"SELECT sum(same(n)) * 0 + {used} FROM generate_series(1, 10000) AS n; COMMIT"))
    assert int(answer[1]) < 20_000_000


def test_without_the_library_nothing_runs_behind_a_reset_of_a_startup_value() -> None:
    with staged(server_library=False) as plain:
        plain.server.sql(SCHEMA)
        for reset in RESETS:
            for before, last in (("BEGIN", query(f"{reset}; {LOOK}")), (f"BEGIN; {reset}", query(LOOK))):
                with client(plain.proxy.port, user="app", options=OPTIONS) as wire:
                    expected = wire.ask(query(LOOK))
                    wire.ask(query(f"BEGIN; {reset}; COMMIT"))
                    assert wire.ask(extended(LOOK))[-3:] == expected[-3:]
                    wire.ask(query(before))
                    wire.send(last)
                    assert words([wire.next()]) == ["0A000"], reset


def test_the_settings_of_the_library_give_no_rights(stage: Stage) -> None:
    with client(stage.proxy.port, user="app") as wire:
        for sql in (
            "SET flightmode_set = 'role=postgres'",
            "SET flightmode_set = 'log_statement=all'",
            "SET flightmode_set = 'flightmode.startup=log_statement,all'; SELECT as_owner('RESET work_mem')",
        ):
            assert wire.ask(query(sql))[-2:] == ["42501", "I"], sql
        for sql, code in (("flightmode.startup = x", "22023"), ("flightmode_set = x", "42704")):
            assert wire.ask(query(f"SELECT run('SET {sql}')"))[-2] == code, "a function can't choose startup values"


def test_a_reset_under_a_role_returns_to_the_startup_value_of_a_superuser(stage: Stage) -> None:
    with client(stage.proxy.port, log_statement="ddl") as wire:
        assert wire.ask(query("SET ROLE limited; RESET ALL; SHOW log_statement"))[-3] == "ddl"
        assert wire.ask(query("SELECT current_user"))[1] == "limited"


@pytest.mark.parametrize("cache", [1, 50])
@pytest.mark.parametrize("reads", ["SELECT last_id()", "SELECT currval('ids')"])
def test_no_client_gets_the_sequence_value_of_another(stage: Stage, cache: int, reads: str) -> None:
    user = f"user_{cache}_{len(reads)}"  # A new pool has a server on which nobody has read a value.
    stage.server.sql(f"CREATE ROLE {user} LOGIN SUPERUSER; ALTER SEQUENCE ids RESTART CACHE {cache}")
    takes = query("SELECT nextval('ids')")
    with client(stage.proxy.port, user=user) as one, client(stage.proxy.port, user=user) as two:
        assert [wire.ask(takes)[1] for wire in (one, two, one)] == ["1", "2", "3"], "no number is wasted"
        for before in ("BEGIN", "SELECT 1"):
            two.ask(query(before))
            assert two.ask(query(reads))[-2] == "55000"
            two.ask(query("ROLLBACK"))
            assert one.ask(takes)[1] == one.ask(query(reads))[1]
        assert two.ask(query("SELECT nextval('others'); SELECT currval('ids')"))[-2] == "55000"


def test_the_first_reader_beside_a_cached_sequence_must_retry(stage: Stage) -> None:
    stage.server.sql("CREATE ROLE first LOGIN SUPERUSER; ALTER SEQUENCE ids RESTART CACHE 50")
    with client(stage.proxy.port, user="first") as one, client(stage.proxy.port, user="first") as two:
        one.ask(query("SELECT nextval('ids')"))
        assert two.ask(query("SELECT nextval('others'); SELECT currval('ids')"))[-2] == "40001"
        for wire in (two, one):
            answer = wire.ask(query("SELECT nextval('ids'); SELECT last_id()"))
            assert answer[1] == answer[-3]


def test_the_flushes_of_a_client_announce_no_other_client(stage: Stage) -> None:
    stage.server.sql("ALTER SEQUENCE ids RESTART CACHE 1")
    with client(stage.proxy.port) as wire:
        wire.ask(parse("SELECT nextval('ids')"), bind(), execute(), SYNC, frame(b"H") * 3)
        assert wire.ask(query("SELECT lastval()"))[1] == "1"


def test_muted_warnings_stay_muted(stage: Stage) -> None:
    with client(stage.proxy.port) as own, client(stage.server.port) as twin, client(stage.proxy.port) as other:
        for sql in ("SELECT set_config('client_min_messages', 'error', 1 = 2)", "COMMIT", "SHOW client_min_messages"):
            assert answer(own, query(sql)) == answer(twin, query(sql))
            assert answer(other, query("COMMIT"))[1]


@pytest.mark.parametrize(("body", "pins"), [("GD[1] = 2", 1), ("$_SHARED{a} = 2", 1), ("return 2", 0)])
def test_a_script_that_names_a_lasting_variable_pins(stage: Stage, body: str, pins: int) -> None:
    """Not each build has PL/Python. The library only looks at a language's name and a function's text."""
    code = f"'BEGIN /* {body} */ END' LANGUAGE scripted"
    stage.server.sql(
        "CREATE OR REPLACE LANGUAGE scripted HANDLER plpgsql_call_handler INLINE plpgsql_inline_handler",
        f"CREATE OR REPLACE FUNCTION script() RETURNS void AS {code}",
    )
    for sql in ("SELECT script()", f"DO {code}"):
        with client(stage.proxy.port) as wire, stage.console() as console:
            assert wire.ask(query(sql))[-2] in ("SELECT 1", "DO")
            assert console.one("SHOW POOLS", user="postgres", database="postgres")["sv_active"] == pins


def test_a_statement_is_not_shared_behind_a_trigger_that_has_not_reported_yet(stage: Stage) -> None:
    stage.server.sql("CREATE TABLE zoned (zone text DEFAULT set_config('timezone', 'Asia/Tokyo', true))")
    reads = parse("SELECT extract(epoch FROM timestamptz '1970-01-02')", "s") + bind("s") + execute() + SYNC
    with client(stage.proxy.port) as one, client(stage.proxy.port) as two, client(stage.server.port) as twin:
        in_tokyo = one.ask(parse("INSERT INTO zoned DEFAULT VALUES"), bind(), execute(), reads)
        assert two.ask(reads)[-3] == twin.ask(reads)[-3] != in_tokyo[-3]


@slow
def test_a_statement_behind_a_function_is_parsed_once_on_each_server() -> None:
    with staged(pool_size=2) as stage, client(stage.proxy.port) as one, client(stage.proxy.port) as two:
        stage.server.sql(SCHEMA)
        one.ask(parse("SELECT count(*) FROM pg_prepared_statements", "s"), SYNC)
        for first, second in [(one, two), (two, one), (two, one)] * 4:
            for wire in (first, second):
                wire.ask(query("BEGIN; SELECT run('SELECT 1')"))
            assert one.ask(bind("s"), execute(), SYNC)[1] in ("1", "2")
            for wire in (first, second):
                wire.ask(query("COMMIT"))
