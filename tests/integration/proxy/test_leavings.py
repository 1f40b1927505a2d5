"""State that one client leaves on a server must not reach or harm the next client."""

import struct
import threading
from collections.abc import Iterator

import pytest

from tests.integration.proxy.frames import SYNC, Wire, bind, client, execute, frame, parse, query, words
from tests.integration.proxy.stage import Stage, resident_kb, staged
from tests.wait import until_blocking

pytestmark = pytest.mark.integration

WHO = query("SELECT current_user")


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    """All clients share one server."""
    pool = {"pool_mode": "transaction", "pool_size": 1}
    with staged(databases={"*": pool}) as stage:
        stage.server.sql("CREATE ROLE limited", "CREATE TABLE users (n int)")
        yield stage


def call(oid: int, *texts: str) -> bytes:
    """Build a FunctionCall message for this OID, with arguments in text format."""
    values = b"".join(struct.pack("!I", len(text)) + text.encode() for text in texts)
    head = struct.pack("!IHH", oid, 0, len(texts))
    return frame(b"F", head + values + struct.pack("!H", 0))


def test_nobody_is_told_the_settings_of_the_client_before(stage: Stage):
    """The JDBC driver closes a connection whose encoding changes, even briefly."""
    with (
        client(stage.proxy.port, client_encoding="UTF8", DateStyle="ISO") as second,
        client(stage.proxy.port) as first,
    ):
        second.ask(query("SELECT 1"))
        first.ask(query("SET client_encoding = 'LATIN1'"))
        first.ask(query("SET DateStyle = 'SQL'"))
        second.send(query("SELECT 2"))
        assert [body for tag, body in second.until_ready() if tag == "S"] == []
        # The client is still told about its own changes.
        second.send(query("SET DateStyle = 'German'"))
        assert [tag for tag, _ in second.until_ready()].count("S") == 1


def test_what_comes_behind_another_way_to_read_strings_shares_no_server(stage: Stage):
    with client(stage.proxy.port) as first, client(stage.proxy.port) as second:
        first.send(
            query("SET standard_conforming_strings = off"),
            query(r"SELECT '\', '; SET ROLE limited; --'"),
        )
        first.until_ready()
        first.until_ready()
        first.send(frame(b"X"))
        assert second.ask(WHO) == ["T", "postgres", "SELECT 1", "I"]


def test_a_function_that_is_called_by_its_number_shares_no_server(stage: Stage):
    with client(stage.proxy.port) as first, client(stage.proxy.port) as second:
        first.ask(query("SELECT 1"))
        assert first.ask(call(2078, "role", "limited", "f"))[-1] == "I"
        first.send(frame(b"X"))
        assert second.ask(WHO) == ["T", "postgres", "SELECT 1", "I"]


def test_who_creates_in_the_temporary_schema_keeps_its_server(stage: Stage):
    with client(stage.proxy.port) as first, client(stage.proxy.port) as second:
        first.ask(query("SET search_path = pg_temp"))
        first.ask(query("CREATE TABLE users (n int)"))
        first.send(frame(b"X"))
        assert second.ask(query("INSERT INTO users VALUES (42)")) == ["INSERT 0 1", "I"]
    assert stage.sql("SELECT count(*) FROM public.users") == 1


def test_a_statement_without_a_name_is_what_it_was_when_the_next_was_lost(stage: Stage):
    """Otherwise the proxy and the client would disagree about the unnamed statement's SQL."""
    lasts = parse("DO 'BEGIN PERFORM pg_sleep(60); END'", "k") + bind("k", "x")
    with client(stage.proxy.port) as first, client(stage.proxy.port) as second:
        first.ask(parse("SELECT 1"), bind(), execute(), SYNC)
        first.send(lasts, execute(portal="x"), parse("SET ROLE limited"), SYNC)
        sleeps = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'DO%' AND state = 'active'"
        until_blocking(lambda: stage.sql(sleeps), "it runs", equals=1)
        stage.proxy.primary("ams")
        assert words(first.until_ready())[-2:] == ["08007", "I"]
        assert first.ask(bind(), execute(), SYNC) == ["2", "1", "SELECT 1", "I"]
        assert second.ask(WHO) == ["T", "postgres", "SELECT 1", "I"]


@pytest.mark.slow
def test_a_server_keeps_no_more_statements_than_it_may_also_after_errors() -> None:
    pool = {"pool_mode": "transaction", "pool_size": 1}
    with (
        staged(databases={"*": pool}, max_prepared=4) as stage,
        client(stage.proxy.port) as wire,
    ):
        for number in range(12):
            wire.ask(parse(f"SELECT {number}", f"s{number}"), SYNC)
        most = 0
        for turn in range(60):
            fails = parse("SELECT 1/0") + bind() + execute()
            wire.ask(fails, bind(f"s{turn % 12}"), execute(), SYNC)
            wire.ask(bind(f"s{(turn + 5) % 12}"), execute(), SYNC)
            counted = wire.ask(query("SELECT count(*) FROM pg_prepared_statements"))[1]
            most = max(most, int(counted))
        assert 4 <= most <= 9


@pytest.mark.parametrize("kind", ["names", "settings"])
@pytest.mark.slow
def test_names_and_settings_have_the_bound_that_texts_have(kind: str) -> None:
    pool = {"pool_mode": "transaction", "pool_size": 1}
    with (
        staged(databases={"*": pool}, limits={"memory_mb": 32}) as stage,
        client(stage.proxy.port) as wire,
    ):
        with pytest.raises(ConnectionError):
            _takes_more_and_more(wire, kind)
        assert resident_kb(stage.proxy) < 160 << 10


def _takes_more_and_more(wire: Wire, kind: str) -> None:
    for turn in range(20):
        if kind == "names":
            many = (parse("SELECT 1", f"{turn}_{n}_{'n' * 100_000}") for n in range(50))
            wire.send(*many, SYNC)
        else:
            many = (f"SET app.x{turn}_{n} = '{'v' * 60_000}'".encode() for n in range(50))
            wire.send(frame(b"Q", b";".join(many) + b"\0"))
        wire.until_ready()


def waits_for_standby(stage: Stage) -> int | None:
    with stage.server.connect() as connection:
        found = connection.execute("SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'").fetchone()
    return None if found is None else int(str(found[0]))


def test_a_read_that_has_written_by_a_view_is_not_called_rolled_back() -> None:
    with staged(settings="synchronous_standby_names = 'nobody'\n") as stage:
        stage.server.sql(
            "SET synchronous_commit = local",
            "CREATE TABLE log (n int)",
            "CREATE FUNCTION claim() RETURNS SETOF text LANGUAGE plpgsql AS $$ BEGIN "
            "INSERT INTO log VALUES (1); "
            "RETURN QUERY SELECT repeat('x', 1000) FROM generate_series(1, 100); END $$",
            "CREATE VIEW next_job AS SELECT * FROM claim()",
        )
        with client(stage.proxy.port, synchronous_commit="on") as wire:
            ended = threading.Event()

            def strikes() -> None:
                while not ended.wait(0.05):
                    if pid := waits_for_standby(stage):
                        stage.server.sql(f"SELECT pg_terminate_backend({pid})")
                        return

            striking = threading.Thread(target=strikes)
            striking.start()
            try:
                told = wire.ask(query("SELECT * FROM next_job"))
            finally:
                ended.set()
                striking.join()
        assert told[-2:] == ["08007", "I"]
        assert stage.sql("SELECT count(*) FROM log") == 1


def test_a_pool_of_a_driver_leaves_what_a_failover_has_ended(stage: Stage):
    """asyncpg sends its whole reset as one query."""
    reset = "ROLLBACK;\nSELECT pg_advisory_unlock_all();\nCLOSE ALL;\nUNLISTEN *;\nRESET ALL;"
    with client(stage.proxy.port) as wire:
        wire.ask(query("BEGIN"))
        wire.ask(query("INSERT INTO users VALUES (7)"))
        stage.server.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE state = 'idle in transaction'")
        idle = "SELECT count(*) FROM pg_stat_activity WHERE state = 'idle in transaction'"
        until_blocking(lambda: stage.sql(idle), "it is gone", equals=0)
        assert wire.ask(query("SELECT 1")) == ["40001", "E"]
        told = wire.ask(query(reset))
        assert told[0] == "ROLLBACK"
        assert told[-2:] == ["RESET", "I"]
        assert wire.ask(query("SELECT 1")) == ["T", "1", "SELECT 1", "I"]


@pytest.mark.slow
def test_a_statement_without_a_name_outlives_what_is_put_back_for_its_client() -> None:
    pool = {"pool_mode": "session", "pool_size": 1}
    with (
        staged(databases={"*": pool}) as stage,
        client(stage.proxy.port, work_mem="5MB") as wire,
    ):
        wire.ask(parse("RESET work_mem", "r"), SYNC)
        wire.ask(parse("SELECT 8"), SYNC)
        assert wire.ask(bind("r"), execute(), SYNC) == ["2", "RESET", "I"]
        assert wire.ask(bind(), execute(), SYNC) == ["2", "8", "SELECT 1", "I"]
        assert wire.ask(query("SHOW work_mem"))[1] == "5MB"


@pytest.mark.slow
def test_who_is_sent_away_in_the_middle_of_a_row_gets_no_error_as_a_part_of_it(stage: Stage):
    rows = "COPY (SELECT repeat('x', 2000000) FROM generate_series(1, 20)) TO STDOUT"
    with client(stage.proxy.port) as wire:
        wire.send(query(rows))
        wire.next()
        # The proxy holds the first kilobytes of an answer, so the row may not have begun yet.
        wire.unread += wire.socket.recv(1)
        with stage.console(user="ops") as console:
            console("KILL postgres")
        rest = _everything(wire)
        console_words = rest.replace(b"x", b"")
        assert b"FATAL" not in console_words
        with stage.console(user="ops") as console:
            console("RESUME postgres")


def _everything(wire: Wire) -> bytes:
    found = [wire.unread]
    try:
        while more := wire.socket.recv(1 << 16):
            found.append(more)
    except ConnectionResetError:
        found.append(b"")
    return b"".join(found)
