"""A client whose setting no server accepts any more keeps its connection, and the setting."""

from collections.abc import Iterator

import pytest
from psycopg import errors

from tests.integration.proxy.frames import SYNC, Wire, bind, client, execute, extended, parse, query, words
from tests.integration.proxy.stage import Stage, staged

pytestmark = pytest.mark.integration

WHO = "SELECT current_user"


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    with staged(databases={"*": {"pool_size": 1}}) as made:
        made.server.sql("CREATE ROLE other")
        yield made


def use_the_server(stage: Stage, *statements: str) -> None:
    """Let another client have the pool's only server, so that it loses all settings."""
    with stage.connect() as connection:
        assert connection.execute(WHO).fetchone() == ("postgres",)
        for sql in statements:
            connection.execute(sql.encode())


@pytest.fixture
def orphan(stage: Stage) -> Iterator[Wire]:
    """A client whose role was dropped."""
    stage.server.sql("DROP ROLE IF EXISTS gone", "CREATE ROLE gone")
    with client(stage.proxy.port) as wire:
        assert wire.ask(parse(WHO, "who"), SYNC) == ["1", "I"]
        wire.ask(query("SET DateStyle = 'SQL'; SET client_encoding = 'LATIN1'; SET ROLE gone"))
        use_the_server(stage, "SET ROLE other")
        stage.server.sql("DROP ROLE gone")
        yield wire


def test_pitfall_04_no_statement_runs_without_a_role_that_was_dropped(stage: Stage, orphan: Wire):
    for request in (query(WHO), extended(WHO), bind("who") + execute() + SYNC, query(WHO)):
        assert orphan.ask(request) == ["22023", "I"]
    assert orphan.ask(query("SET ROLE nobody")) == ["22023", "I"]
    assert orphan.ask(query(f"RESET ALL; {WHO}")) == ["22023", "I"]
    use_the_server(stage)
    stage.server.sql("CREATE ROLE gone")
    assert orphan.ask(query(WHO)) == ["T", "gone", "SELECT 1", "I"]


@pytest.mark.parametrize(
    ("replaces", "user"),
    [
        (query("RESET ROLE"), "postgres"),
        (query("DISCARD ALL"), "postgres"),
        (extended("SET ROLE other"), "other"),
        (extended("SELECT set_config('role', 'other', false)"), "other"),
    ],
    ids=["reset", "discard", "set", "set_config"],
)
def test_pitfall_04_a_refused_setting_can_be_replaced(orphan: Wire, replaces: bytes, user: str):
    orphan.send(replaces, query(WHO))
    assert "22023" not in orphan.ask()
    assert orphan.ask() == ["T", user, "SELECT 1", "I"]
    assert orphan.ask(extended(WHO)) == ["1", "2", user, "SELECT 1", "I"]


def test_pitfall_04_a_rollback_brings_the_refused_setting_back(orphan: Wire):
    texts = ("BEGIN", "SAVEPOINT s", "SET ROLE other", WHO, "ROLLBACK TO s", WHO, "COMMIT", WHO)
    orphan.send(*map(extended, texts))
    told = [orphan.ask() for _ in texts]
    assert told[3] == ["1", "2", "other", "SELECT 1", "T"]
    assert told[5:] == [["22023", "E"], ["1", "2", "ROLLBACK", "I"], ["22023", "I"]]


def test_pitfall_04_the_error_names_each_refused_setting_in_turn(stage: Stage):
    stage.server.sql("CREATE ROLE brief", "CREATE TEXT SEARCH CONFIGURATION mine (COPY = simple)")
    with stage.connect(autocommit=False) as connection:
        connection.execute("SET default_text_search_config = mine; SET work_mem = '7MB'")
        connection.execute("SET ROLE brief")
        connection.commit()
        use_the_server(stage)
        stage.server.sql("DROP ROLE brief", "DROP TEXT SEARCH CONFIGURATION mine")
        for name in ("default_text_search_config", "role"):
            with pytest.raises(errors.InvalidParameterValue, match=f'setting "{name}"') as raised:
                connection.execute("SELECT 1")
            assert f"RESET {name}" in str(raised.value.diag.message_hint)
            connection.rollback()
            connection.execute(f"RESET {name}".encode())
            connection.commit()
        assert connection.execute("SHOW work_mem").fetchone() == ("7MB",)


@pytest.mark.parametrize(
    ("name", "value", "before"),
    [
        ("temp_buffers", "16MB", "CREATE TEMP TABLE t AS SELECT 1; DISCARD TEMP"),
        ("log_statement", "ddl", "SET ROLE other"),
    ],
    ids=["temporary table", "role"],
)
def test_pitfall_04_what_only_a_used_server_refuses_is_set_at_another(stage: Stage, name: str, value: str, before: str):
    with stage.connect() as connection:
        connection.execute(f"SET {name} = '{value}'; SET ROLE other".encode())
        use_the_server(stage, before, "SET ROLE other")
        assert connection.execute(f"SHOW {name}".encode()).fetchone() == (value,)


def test_a_wrong_value_of_the_login_ends_the_connection(stage: Stage):
    with client(stage.proxy.port, work_mem="much") as wire:
        wire.send(query(WHO))
        assert words([wire.next()]) == ["22023"]
        assert wire.is_closed()
