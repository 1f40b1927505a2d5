"""Long or many SQL texts use bounded memory, and no client can break another's statements."""

import threading
import time
from collections.abc import Iterator

import pytest
from psycopg import errors

from tests.integration.proxy.frames import SYNC, bind, client, execute, extended, fields, parse, query, words
from tests.integration.proxy.stage import Stage, most_resident_kb, staged

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    with staged() as made:
        yield made


@pytest.mark.slow
def test_a_text_costs_little_more_than_itself(stage: Stage):
    """The proxy must not keep a record for each token or each statement of a long text."""
    before_kb = most_resident_kb(stage.proxy)
    rows = ",".join(["(1, 'it', NULL, '{}'::jsonb)"] * 300_000)
    with client(stage.proxy.port) as one, client(stage.proxy.port) as other:
        # The debug build parses this text slowly, above all on a busy machine.
        one.socket.settimeout(120)
        one.ask(query("CREATE TEMP TABLE t (a int, b text, c int, d jsonb)"))
        assert one.ask(query(f"INSERT INTO t VALUES {rows}")) == ["INSERT 0 300000", "I"]
        assert other.ask(query(";" * 20_000_000)) == ["I", "I"]
    assert most_resident_kb(stage.proxy) - before_kb < 150_000


def test_an_unnamed_statement_that_is_long_is_forgotten_when_it_has_run(stage: Stage):
    long = f"SELECT length('{'x' * 100_000}')"
    with client(stage.proxy.port) as one:
        assert one.ask(parse(long) + SYNC) == ["1", "I"]
        assert one.ask(bind() + execute() + SYNC) == ["2", "100000", "SELECT 1", "I"]
        assert one.ask(extended(long))[-2:] == ["SELECT 1", "I"]


@pytest.mark.slow
def test_who_prepares_for_ever_and_closes_nothing_is_ended():
    with staged(limits={"memory_mb": 8}) as stage, client(stage.proxy.port) as one:
        for number in range(100):
            one.send(parse(f"SELECT {number}, '{'x' * 200_000}'", f"s{number}"), SYNC)
            tag, body = one.next()
            if tag == "E":
                break
            one.next()
        assert (fields(body)["C"], 30 < number < 60) == ("53200", True)
        with stage.connect() as other:
            assert other.execute("SELECT 1").fetchone() == (1,)


@pytest.mark.slow
def test_a_name_of_ours_that_a_client_deallocates_is_missed_by_nobody():
    pool = {"pool_mode": "transaction", "pool_size": 1}
    with staged(databases={"*": pool}) as stage, stage.connect() as one, stage.connect() as other:
        again = "SELECT 7 + %s::int"
        assert one.execute(again, (1,), prepare=True).fetchone() == (8,)
        names = other.execute("SELECT name FROM pg_prepared_statements").fetchall()
        for (name,) in names:
            other.execute(f"DEALLOCATE {name}".encode())
        assert names
        assert one.execute(again, (2,), prepare=True).fetchone() == (9,)
        with pytest.raises(errors.InvalidSqlStatementName):
            other.execute("DEALLOCATE fm_0_0")


@pytest.mark.slow
def test_a_server_that_reads_nothing_for_seconds_is_not_lost(stage: Stage):
    """The server waits for a row lock, while the client sends more than the sockets hold.

    With `TCP_USER_TIMEOUT`, the kernel would close that connection, and the client would get 08007.
    """
    with client(stage.proxy.port) as one, client(stage.proxy.port) as other:
        one.ask(query("CREATE TABLE held AS SELECT 1 AS id, '' AS body"))
        one.ask(query("BEGIN"))
        one.ask(query("SELECT FROM held FOR UPDATE"))
        statement = query(f"UPDATE held SET body = '{'x' * 900_000}'")
        sent, is_enough = [0], threading.Event()

        def send() -> None:
            while not is_enough.is_set():
                other.send(statement)
                sent[0] += 1

        sending = threading.Thread(target=send)
        sending.start()
        # The size of the sockets' buffers varies, so wait until sending makes no progress.
        before = -1
        while sent[0] != before:
            before = sent[0]
            time.sleep(5)
        is_enough.set()
        one.ask(query("COMMIT"))
        sending.join()
        told = [words(other.until_ready()) for _ in range(sent[0])]
        assert told == [["UPDATE 1", "I"]] * sent[0]
