"""A shared session acts as if its client had opened it: RESET, `currval()` and notices are that client's."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import psycopg
import pytest

from tests.integration.proxy.frames import SYNC, bind, client, execute, frame, parse, query, words
from tests.integration.proxy.hidden_state_setup import MAJORS, answer
from tests.integration.proxy.replay.library_setup import SANITIZERS, programs
from tests.integration.proxy.stage import PATIENT_LOGINS, Stage, staged
from tests.wait import until_blocking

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
    f"quote_nullable(current_setting('{name}', true))" for name in ("search_path", "app.tenant", "work_mem")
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
    "SELECT set_config('app.tenant', NULL, false)",
    "SELECT set_config('role', NULL, true), current_user",
    "DO $$BEGIN PERFORM set_config('app.tenant', NULL, true); END$$",
)
ASSIGNED_RESET = "DO $$DECLARE v text; BEGIN v := set_config('app.tenant', NULL, false); END$$"


@pytest.fixture(scope="module", params=["15", *(pytest.param(f"{one} sanitized", marks=slow) for one in MAJORS)])
def stage(request: pytest.FixtureRequest) -> Iterator[Stage]:
    major, *sanitized = request.param.split()
    with staged(bin_dir=programs(major), library_flags=SANITIZERS if sanitized else (), pool_size=1) as made:
        made.server.sql(SCHEMA)
        yield made


@pytest.mark.parametrize("reset", [*RESETS, *HIDDEN_RESETS])
def test_a_reset_returns_to_the_startup_value_at_once(stage: Stage, reset: str) -> None:
    compare_reset(stage, reset)


def compare_reset(stage: Stage, reset: str) -> None:
    changes = "SET app.tenant = 8; SET search_path = public"
    with (
        client(stage.proxy.port, user="app", options=OPTIONS) as own,
        client(stage.server.port, user="app", options=OPTIONS) as twin,
        client(stage.proxy.port, user="app", options="-c work_mem=6MB") as other,
        client(stage.server.port, user="app", options="-c work_mem=6MB") as others_twin,
    ):
        untouched = others_twin.ask(query(LOOK))
        for statements in (
            ["BEGIN", reset, LOOK, "COMMIT"],
            [changes, "BEGIN", reset, LOOK, "ROLLBACK"],
            [f"{reset}; {LOOK}"],
            ["DISCARD ALL"],
        ):
            for sql in statements:
                assert own.ask(query(sql)) == twin.ask(query(sql)), (statements, sql)
            assert other.ask(query(LOOK)) == untouched
            assert other.ask(query(f"RESET ALL; RESET ROLE; {LOOK}"))[2:] == untouched
            assert own.ask(query(LOOK)) == twin.ask(query(LOOK)), statements


@pytest.mark.slow
def test_a_reset_that_the_library_cannot_follow_fails_once_and_is_exact_afterwards() -> None:
    with staged(pool_size=1) as stage:
        stage.server.sql(SCHEMA)
        with client(stage.proxy.port, user="app", options=OPTIONS) as own:
            assert own.ask(query(f"{ASSIGNED_RESET}; {LOOK}"))[-2:] == ["40001", "I"]
        compare_reset(stage, ASSIGNED_RESET)


def test_clients_with_different_startup_values_share_a_session(stage: Stage) -> None:
    backends = set()
    for tenant in range(5):
        with client(stage.proxy.port, options=f"-c app.tenant={tenant}") as wire:
            backends.add(wire.ask(query("RESET ALL; SELECT pg_backend_pid()"))[-3])
    assert len(backends) == 1


def test_any_startup_values_can_follow_any_others(stage: Stage) -> None:
    values = {"application_name": "a", "datestyle": "SQL", "timezone": "Asia/Tokyo", "client_encoding": "LATIN1"}
    values |= {"role": "limited", "app.x": "1", "enable_sort": "off", "seq_page_cost": "1.5", "xmloption": "document"}
    look = (
        "SELECT concat_ws(' ', "
        + ", ".join(f"quote_nullable(current_setting('{name}', true))" for name in values)
        + ")"
    )
    changes = ["RESET ALL; RESET ROLE", "DISCARD ALL", "SET application_name = b", "SET timezone = UTC; SELECT 1 / 0"]
    dice = Random(1)
    for _ in range(30):
        chosen = dict(dice.sample(sorted(values.items()), dice.randrange(len(values))))
        with client(stage.proxy.port, **chosen) as own, client(stage.server.port, **chosen) as twin:
            for sql in (look, dice.choice(changes), look, dice.choice(changes), look):
                assert own.ask(query(sql)) == twin.ask(query(sql)), (chosen, sql)
    with client(stage.proxy.port) as wire:
        assert wire.ask(query("SHOW flightmode.baseline"))[-2] == "SHOW", "no crash has turned the library off"


def test_half_a_date_style_takes_nothing_from_another_client(stage: Stage) -> None:
    port = stage.proxy.port
    with client(port, datestyle="ISO") as one, client(port) as other, client(port, datestyle="ISO") as two:
        one.ask(query("SET datestyle = 'ISO, DMY'"))
        shown = [wire.ask(query("SHOW datestyle"))[1] for wire in (other, one, two)]
    assert shown == ["ISO, MDY", "ISO, DMY", "ISO, MDY"]


@slow
def test_without_the_library_a_cancel_ends_a_statement_that_waits_for_its_session() -> None:
    with (
        staged(server_library=False, pool_size=1, times=PATIENT_LOGINS) as plain,
        ThreadPoolExecutor() as threads,
        plain.server.connect() as lock,
        plain.connect(options="-c app.tenant=1") as own,
        lock.transaction(),
    ):
        lock.execute("LOCK pg_db_role_setting")  # Each login reads it.
        running = threads.submit(own.execute, "SELECT 1")
        until_blocking(lambda: lock.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchall(), "the login")
        own.cancel()
        lock.execute("COMMIT AND CHAIN")
        assert isinstance(running.exception(), psycopg.errors.QueryCanceled)


def test_a_startup_value_of_an_extension_outlasts_its_loading(stage: Stage) -> None:
    stage.server.sql("CREATE EXTENSION pg_trgm")
    reads = query("SELECT similarity('a', 'b'); RESET ALL; SHOW pg_trgm.similarity_threshold")
    with client(stage.proxy.port, options="-c pg_trgm.similarity_threshold=0.7") as own:
        assert own.ask(reads)[-3] == "0.7"
    with client(stage.proxy.port) as other:
        assert other.ask(reads)[-3] == "0.3"


def test_a_default_that_was_reloaded_behind_a_startup_value_reaches_the_next_client(stage: Stage) -> None:
    with client(stage.proxy.port, geqo_effort="2") as own, client(stage.proxy.port) as other:
        own.ask(query("SELECT 1"))
        stage.server.sql("ALTER SYSTEM SET geqo_effort = 3", "ALTER SYSTEM SET geqo = off", "SELECT pg_reload_conf()")
        until_blocking(lambda: own.ask(query("SHOW geqo"))[1] == "off", "the reload")
        assert [wire.ask(query("RESET ALL; SHOW geqo_effort"))[-3] for wire in (own, other)] == ["2", "3"]


def test_a_startup_value_means_what_it_means_directly_or_is_refused(stage: Stage) -> None:
    for port in (stage.proxy.port, stage.server.port):
        with client(port, options="-c session_authorization=app") as wire:
            assert wire.ask(query("SELECT session_user"))[1] == "postgres"
    with pytest.raises(psycopg.OperationalError, match=r"app\.name is not ASCII"):
        psycopg.connect(
            f"host=127.0.0.1 port={stage.proxy.port} user=postgres client_encoding=LATIN1 options=-capp.name=é"
        )


@pytest.mark.slow
def test_without_the_library_a_reset_returns_to_the_startup_value_too() -> None:
    with staged(server_library=False, pool_size=2) as plain:
        plain.server.sql(SCHEMA)
        for reset in (*RESETS, *HIDDEN_RESETS, ASSIGNED_RESET):
            compare_reset(plain, reset)
        with client(plain.proxy.port, user="app", options="-c user=postgres -c work_mem=7MB") as wire:
            assert wire.ask(query("SELECT session_user"))[1] == "app"
        with client(plain.proxy.port, user="app", shared_buffers="1000") as wire:
            wire.send(query(LOOK))
            assert words([wire.next()]) == ["55P02"]


@pytest.mark.slow
def test_without_the_library_the_state_of_a_default_reaches_no_other_client() -> None:
    with (
        staged(server_library=False, pool_size=1) as plain,
        client(plain.proxy.port) as one,
        client(plain.proxy.port) as two,
    ):
        plain.server.sql("CREATE EXTENSION pgcrypto; CREATE TABLE t (seed text DEFAULT setseed(0.5))")
        inserts, seen = query("INSERT INTO t DEFAULT VALUES"), []
        for _ in range(2):
            one.ask(inserts)
            seen.append(two.ask(query("SELECT random() || ' ' || pg_backend_pid()"))[1].split())
        assert [first == second for first, second in zip(*seen, strict=True)] == [False, True]
        link = f"dblink_connect('own', 'host=127.0.0.1 user=postgres port={plain.server.port}')"
        plain.server.sql(f"CREATE EXTENSION dblink; ALTER TABLE t ALTER seed SET DEFAULT {link}")
        assert one.ask(inserts)[0] == "INSERT 0 1"
        assert two.ask(query("SELECT dblink_get_connections() IS NULL"))[1] == "t"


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


@pytest.mark.parametrize("end", ["ROLLBACK", "COMMIT", "SELECT 1 / 0", "ROLLBACK TO a; COMMIT"])
def test_a_client_leaves_no_default_for_the_next(stage: Stage, end: str) -> None:
    own_list = """SET flightmode_set = 'flightmode.startup="app.tenant","1"'"""
    with client(stage.proxy.port, user="app") as one, client(stage.proxy.port, user="app") as two:
        untouched = two.ask(query(LOOK))
        for sql in ("BEGIN; SAVEPOINT a", own_list, "RESET ALL", end, "ROLLBACK"):
            one.ask(query(sql))
        assert two.ask(query(LOOK)) == untouched
        assert two.ask(query(f"RESET ALL; {LOOK}"))[1:] == untouched


@pytest.mark.parametrize("is_direct", [False, True])
def test_the_startup_list_changes_no_setting_of_a_superuser(stage: Stage, is_direct: bool) -> None:
    """The role sets the name while it is a placeholder. Then PL/pgSQL is loaded, and makes it a superuser's."""
    user = f"fresh_{is_direct}".lower()  # A new pool has a server that has not loaded PL/pgSQL.
    stage.server.sql(f"CREATE ROLE {user} LOGIN")
    values = "plpgsql.variable_conflict,use_column"
    login = {"local_preload_libraries": "flightmode_1"} if is_direct else {}
    with client(stage.server.port if is_direct else stage.proxy.port, user=user, **login) as wire:
        wire.ask(query("BEGIN"))
        wire.ask(query(f"SET flightmode_set = 'flightmode.startup={values},{values}'; RESET ALL; DO 'BEGIN END'"))
        for sql in ("SET flightmode_set = 'flightmode.startup'", "RESET ALL", "COMMIT", "RESET ALL"):
            wire.ask(query(sql))
            assert wire.ask(query("SHOW plpgsql.variable_conflict"))[1] == "error", sql


def test_a_startup_value_gets_no_rights_from_the_function_that_resets_it(stage: Stage) -> None:
    resets = "SELECT as_owner($$SELECT set_config('session_replication_role', NULL, false)$$)"
    with client(stage.proxy.port, user="app") as wire:
        wire.ask(query("SET flightmode_set = 'flightmode.startup=session_replication_role,replica'"))
        assert wire.ask(query(resets))[-2] == "42501"
        assert wire.ask(query("SHOW session_replication_role"))[1] == "origin"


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


@pytest.mark.parametrize(
    "major", [pytest.param("14", marks=slow), "15", pytest.param("18", marks=slow), pytest.param("19", marks=slow)]
)
def test_after_a_setval_no_new_client_gets_a_number_that_was_reserved_before(major: str) -> None:
    def take_on_both_servers() -> list[str]:
        with client(stage.proxy.port) as one, client(stage.proxy.port) as two:
            numbers = [wire.ask(query("BEGIN; SELECT nextval('ids')"))[2] for wire in (one, two)]
            for wire in (one, two):
                wire.ask(query("COMMIT"))
        return numbers

    with staged(bin_dir=programs(major), pool_size=2) as stage:
        stage.server.sql("CREATE SEQUENCE ids CACHE 50")
        assert take_on_both_servers() == ["1", "51"]
        for last, sql in ((1000, "SELECT setval('ids', 1000)"), (2000, "BEGIN; SELECT setval('ids', 2000); ROLLBACK")):
            with client(stage.proxy.port) as wire:
                wire.ask(query(sql))
            assert take_on_both_servers() == [str(last + 1), str(last + 51)]


def test_a_savepoint_can_follow_a_setval_beside_a_cached_sequence(stage: Stage) -> None:
    stage.server.sql("ALTER SEQUENCE ids RESTART CACHE 50")
    request = query("BEGIN; SELECT setval('others', 1); SAVEPOINT s; SELECT setval('others', 2); ROLLBACK")
    with client(stage.proxy.port) as pooled, client(stage.server.port) as direct:
        assert pooled.ask(request) == direct.ask(request)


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


SCRIPT = (
    "CREATE OR REPLACE FUNCTION script() RETURNS void AS 'BEGIN /* {} */ END' LANGUAGE scripted {}; SELECT script()"
)
C_TRIGGER = """CREATE EXTENSION refint; CREATE TABLE keyed (id int);
CREATE TRIGGER checks AFTER INSERT ON keyed FOR EACH ROW EXECUTE FUNCTION check_primary_key(id, keyed, id);
INSERT INTO keyed VALUES (NULL); SELECT 1"""
IN_C = "CREATE OR REPLACE FUNCTION in_c(text) RETURNS text AS '{{}}', 'soundex' LANGUAGE c {}; SELECT in_c('a')"


@pytest.mark.parametrize(
    ("sql", "pins"),
    [
        (SCRIPT.format("g = GD", "STABLE"), 1),
        (SCRIPT.format("$_SHARED{{a}} = 2", "STABLE"), 1),
        (SCRIPT.format("os.tenant = 2", "VOLATILE"), 1),
        (SCRIPT.format("return 2", "STABLE"), 0),
        ("DO 'BEGIN /* plpgsql */ END' LANGUAGE scripted", 1),
        ("DO 'BEGIN END' LANGUAGE plpgsql", 0),
        (IN_C.format("VOLATILE"), 1),
        (IN_C.format("STABLE"), 0),
        (C_TRIGGER, 1),
        (IN_C.format("VOLATILE").format("$libdir/fuzzystrmatch"), 0),
    ],
)
def test_code_that_may_keep_data_in_its_own_memory_pins(stage: Stage, sql: str, pins: int) -> None:
    """Not each build has PL/Python or a foreign extension. The library only looks at names and texts."""
    stage.server.sql("CREATE OR REPLACE LANGUAGE scripted HANDLER plpgsql_call_handler INLINE plpgsql_inline_handler")
    with client(stage.proxy.port) as wire, stage.console() as console:
        libraries = wire.ask(query("SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'"))[1]
        unknown = Path(wire.ask(query("SHOW data_directory"))[1], "unknown.so")
        unknown.unlink(missing_ok=True)
        unknown.symlink_to(f"{libraries}/fuzzystrmatch.so")
        assert wire.ask(query(sql.format(unknown)))[-2] in ("SELECT 1", "DO")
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
