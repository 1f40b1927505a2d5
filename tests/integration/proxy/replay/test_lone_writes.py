"""A write outside a block loses its server. It happens once, and the client gets the answer of that run."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.proxy.frames import FLUSH, SYNC, bind, execute, extended, fields, parse, query, words
from tests.integration.proxy.replay.link import Loss, all_but_ready
from tests.integration.proxy.replay.rig import INSERTED, ON_SEVERAL_MAJORS, ORDER, TEA, UNKNOWN, Rig, say
from tests.integration.proxy.replay.standby_wait import WAITING, standby_away

pytestmark = [pytest.mark.integration, ON_SEVERAL_MAJORS]

LONG = "x" * 20_000
BOUND = bind(values=b"\0\0\0\1" + len(LONG).to_bytes(4) + LONG.encode() + b"\0\0")
TEXTS = {
    "returning": (f"{ORDER} RETURNING key", 1),
    "plain": (ORDER, 1),
    "three_rows": (f"{ORDER}, ('jam', 0), ('ham', 0)", 3),
    "20_kB": (f"{ORDER}, ('{LONG}', 0) RETURNING key", 2),
}
WRITES = {
    f"{name}_{ask.__name__}": (ask(sql), rows) for name, (sql, rows) in TEXTS.items() for ask in (query, extended)
}
WRITES["20_kB_bound"] = parse(f"{ORDER}, ($1, 0)") + BOUND + execute() + SYNC, 2
WRITES["executemany"] = parse(ORDER, "s") + (bind("s") + execute()) * 2 + SYNC + FLUSH, 2
"""Each request, and the number of rows that it stores."""
EACH_WRITE = pytest.mark.parametrize("write", WRITES)


def assert_is_stored_as_told(rig: Rig, write: str, answer: list[str]) -> None:
    request, rows = WRITES[write]
    counted = sum(int(each.split()[2]) for each in answer if each.startswith("INSERT"))
    assert (answer[-2][:6], answer[-1], counted, rig.orders()) == ("INSERT", "I", rows, rows), answer
    if b"RETURNING" in request:
        assert answer[-2 - rows : -2] == rig.value("SELECT array_agg(key::text ORDER BY id) FROM orders")


@pytest.mark.slow_but_first
@EACH_WRITE
def test_a_write_that_never_arrived_runs_once(rig: Rig, write: str) -> None:
    with rig.wire() as wire:
        rig.link.lose(Loss(TEA, "unsent"))
        assert_is_stored_as_told(rig, write, wire.ask(WRITES[write][0]))


@pytest.mark.slow
@EACH_WRITE
def test_a_write_that_is_lost_just_before_its_commit_runs_again(rig: Rig, write: str) -> None:
    rig.create(
        "CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql"
        " AS 'BEGIN IF NEW.run = 1 THEN PERFORM gate(); END IF; RETURN NULL; END'",
        "CREATE CONSTRAINT TRIGGER wait AFTER INSERT ON orders INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait()",
    )
    rig.close_gate()
    with rig.wire() as wire:
        wire.send(WRITES[write][0])
        rig.until_at_gate()
        rig.link.cut(lingers=True)
        assert_is_stored_as_told(rig, write, words(wire.until_ready()))


@pytest.mark.slow_but_first
@EACH_WRITE
def test_a_write_that_is_lost_while_its_commit_waits_gets_its_answer(rig: Rig, write: str) -> None:
    """The proxy has only what the server has sent before the commit."""
    rig.server.sql("ALTER ROLE app SET synchronous_commit = on")
    with rig.wire() as wire:
        with standby_away(rig):
            wire.send(WRITES[write][0])
            rig.until_backends(WAITING)
            runs = rig.runs()
            rig.link.cut()
        assert_is_stored_as_told(rig, write, words(wire.until_ready()))
        assert rig.runs() == runs


@pytest.mark.slow
@EACH_WRITE
def test_a_write_that_is_lost_after_its_commit_gets_its_answer(rig: Rig, write: str) -> None:
    with rig.wire() as wire:
        rig.link.lose(Loss(TEA, "answered", passes=all_but_ready))
        assert_is_stored_as_told(rig, write, wire.ask(WRITES[write][0]))
        assert say(wire, "SELECT 7") == ["T", "7", "SELECT 1", "I"]


@pytest.mark.slow
@EACH_WRITE
@pytest.mark.parametrize("passed", [0, 80])
def test_a_write_whose_answer_is_lost_is_reported_as_committed(rig: Rig, write: str, passed: int) -> None:
    with rig.wire() as wire:
        rig.link.lose(Loss(TEA, "answered", passes=lambda answer: all_but_ready(answer)[:passed]))
        wire.send(WRITES[write][0])
        told = wire.until_ready()
    if words(told)[-2:] == UNKNOWN:
        assert ("has committed" in fields(told[-2][1])["M"], rig.orders()) == (True, WRITES[write][1])
    else:
        assert_is_stored_as_told(rig, write, words(told))


def test_a_write_whose_returned_row_is_lost_gets_no_tag_without_it(rig: Rig) -> None:
    with rig.wire() as wire:
        rig.link.lose(Loss(TEA, "answered", passes=lambda answer: answer[: answer.rindex(b"D\0\0\0")]))
        assert (say(wire, f"{ORDER} RETURNING key")[-2:], rig.orders()) == (UNKNOWN, 1)


@pytest.mark.slow
@pytest.mark.parametrize("ask", [query, extended])
@pytest.mark.parametrize(
    ("sql", "tag"),
    [
        ("UPDATE orders SET item = 'jam'", "UPDATE 2"),
        ("DELETE FROM orders WHERE id = 1", "DELETE 1"),
        (f"WITH gone AS (DELETE FROM orders) {ORDER}", "INSERT 0 1"),
        ("WITH gone AS (DELETE FROM orders RETURNING 1) TABLE gone", "SELECT 2"),
        ("MERGE INTO orders USING (SELECT) AS s ON true WHEN MATCHED THEN DELETE", "MERGE 2"),
    ],
    ids=["update", "delete", "with_insert", "with_select", "merge"],
)
def test_a_found_write_gets_its_own_tag(rig: Rig, sql: str, tag: str, ask: Callable[[str], bytes]) -> None:
    """A trigger writes another number of rows."""
    rig.server.sql("ALTER ROLE app SET synchronous_commit = on")
    rig.create(
        f"{ORDER}; {ORDER}; CREATE TABLE log (n int); CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql"
        " AS 'BEGIN INSERT INTO log SELECT generate_series(1, 7); RETURN NULL; END';"
        " CREATE CONSTRAINT TRIGGER note AFTER UPDATE OR DELETE ON orders INITIALLY DEFERRED"
        " FOR EACH ROW EXECUTE FUNCTION note()"
    )
    with rig.wire() as wire:
        with standby_away(rig):
            wire.send(ask(sql))
            rig.until_backends(WAITING)
            rig.link.cut()
        assert words(wire.until_ready())[-2:] == [tag, "I"]


@pytest.mark.slow
def test_a_write_to_an_unlogged_table_is_found(rig: Rig) -> None:
    rig.create("ALTER TABLE orders SET UNLOGGED")
    with rig.wire() as wire:
        rig.link.lose(Loss(TEA, "answered", passes=all_but_ready))
        assert (say(wire, "INSERT INTO orders (item) VALUES ('tea')"), rig.orders()) == (INSERTED, 1)


@pytest.mark.slow
@pytest.mark.parametrize("rows", [[["a"], ["b"]], [[LONG]]], ids=["executemany", "20_kB"])
def test_psycopg_notices_nothing_of_a_loss_during_the_commit(rig: Rig, rows: list[list[str]]) -> None:
    """libpq sends these requests in several parts."""
    rig.server.sql("ALTER ROLE app SET synchronous_commit = on")
    insert = "INSERT INTO orders (item) VALUES (%s)"
    with rig.connect() as client, client.cursor() as cursor, ThreadPoolExecutor(1) as thread:
        with standby_away(rig):
            done = thread.submit(
                lambda: cursor.executemany(insert, rows) if rows[1:] else cursor.execute(insert, rows[0])
            )
            rig.until_backends(WAITING)
            rig.link.cut()
        done.result()
        assert cursor.rowcount == rig.orders() == len(rows)
