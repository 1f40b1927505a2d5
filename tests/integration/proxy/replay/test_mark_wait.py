"""With `replay = "full"`, no statement locks a table before its mark is set, however it arrives."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.integration.proxy.frames import FLUSH, SYNC, Wire, bind, execute, extended, parse, query, words
from tests.integration.proxy.replay.rig import ORDER, Rig, say
from tests.integration.proxy.replay.test_mark_aside import CREATE, no_second_login
from tests.wait import until_blocking

pytestmark = pytest.mark.integration
slow = pytest.mark.slow

MARK = "SELECT flightmode_find_table_lock()"
WAITS = "wait_event_type = 'Lock'"
TRUNCATE = "TRUNCATE closed"


def unsynced(sql: str) -> bytes:
    return parse(sql) + bind() + execute()


ARRIVALS = {
    "bound": (parse(TRUNCATE) + bind() + FLUSH, "2", execute() + SYNC),
    "split": (parse(TRUNCATE) + bind(), None, execute() + SYNC),
    "after_a_write": (unsynced(ORDER) + FLUSH, "C", extended(TRUNCATE)),
    "after_a_mark": (unsynced(CREATE) + parse(TRUNCATE) + bind() + FLUSH, "C", execute() + SYNC),
    "after_a_rollback": (unsynced("BEGIN") + unsynced("ROLLBACK") + FLUSH, "CC", query(TRUNCATE)),
    "in_a_block": (query("BEGIN"), "Z", query(f"LOCK closed; {ORDER}; COMMIT")),
}
"""The first messages, the replies to wait for, and the messages that lock."""


def send_first_part(rig: Rig, wire: Wire, arrival: str) -> bytes:
    """Return the rest, once the server has the first part."""
    first, replies, rest = ARRIVALS[arrival]
    wire.send(first)
    if replies is None:
        rig.until_backends(f"query = '{TRUNCATE}'")
    for reply in replies or "":
        while wire.next()[0] != reply:
            pass
    return rest


@contextmanager
def locked(rig: Rig, table: str = "pg_replication_origin") -> Iterator[None]:
    """By default, keep each mark waiting."""
    with rig.server.connect() as holder, holder.transaction():
        holder.execute(f"LOCK {table} IN SHARE UPDATE EXCLUSIVE MODE".encode())
        yield


def fail_mark(rig: Rig) -> None:
    rig.until_backends(WAITS)
    rig.server.sql(f"SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE {WAITS}")


@pytest.mark.parametrize("arrival", [each if each == "split" else pytest.param(each, marks=slow) for each in ARRIVALS])
def test_the_mark_comes_before_the_lock(rig: Rig, arrival: str) -> None:
    with rig.wire() as wire:
        rest = send_first_part(rig, wire, arrival)
        before = rig.value(MARK)
        with locked(rig, "closed"):
            wire.send(rest)
            rig.until_backends(WAITS)
            assert rig.value(MARK) > before
        assert "E" not in dict(wire.until_ready())


@slow
@pytest.mark.parametrize("arrival", [each for each in ARRIVALS if each != "after_a_mark"])
def test_a_transaction_is_rolled_back_if_the_login_for_its_mark_fails(rig: Rig, arrival: str) -> None:
    rig.start(pool_size=1)
    rig.close_gate()
    with rig.wire() as wire:
        rest = send_first_part(rig, wire, arrival)
        with no_second_login(rig):
            assert wire.ask(rest)[-2:] == ["53300", "I"]
        assert (rig.value("SELECT count(*) FROM closed"), rig.orders()) == (1, 0)
        assert say(wire, TRUNCATE) == ["TRUNCATE TABLE", "I"]


@pytest.mark.parametrize(
    ("mode", "before", "status"),
    [
        ("full", "SELECT 1", "I"),
        pytest.param("off", "SELECT 1", "I", marks=slow),
        pytest.param("full", "BEGIN", "E", marks=slow),
    ],
)
def test_a_statement_does_not_run_if_its_own_server_fails_the_mark(
    rig: Rig, mode: str, before: str, status: str
) -> None:
    rig.start(users={"app": {"replay": mode}})
    with rig.wire() as wire:
        say(wire, ORDER, before)
        with locked(rig):
            wire.send(query(CREATE))
            fail_mark(rig)
            assert (words(wire.until_ready()), rig.runs()) == (["57014", status], 1)
        assert say(wire, "ROLLBACK", CREATE) == ["SELECT 1", "I"]


@slow
def test_by_default_a_failed_mark_fails_no_statement(rig: Rig) -> None:
    rig.start(replay="strict")
    with rig.wire() as wire:
        say(wire, ORDER)
        with locked(rig):
            wire.send(query(CREATE))
            fail_mark(rig)
            assert words(wire.until_ready()) == ["SELECT 1", "I"]


@slow
@pytest.mark.parametrize("end", [b"", FLUSH], ids=["unanswered", "answered"])
def test_a_failed_mark_does_not_deny_an_earlier_commit(rig: Rig, end: bytes) -> None:
    rig.start(pool_size=1)
    with rig.wire() as wire:
        wire.send(unsynced("BEGIN"), unsynced(ORDER), unsynced("COMMIT"), end)
        until_blocking(rig.orders, "the order is committed")
        with no_second_login(rig):
            assert (wire.ask(extended(CREATE))[-2:], rig.runs()) == (["08007", "I"], 1)


COMMITS = [
    pytest.param(query("COMMIT AND CHAIN"), id="chain"),
    pytest.param(query("COMMIT"), id="simple", marks=slow),
    pytest.param(extended("COMMIT"), id="extended", marks=slow),
    pytest.param(query("COMMIT; BEGIN"), id="then_begin", marks=slow),
    pytest.param(query("END; SELECT nextval('runs')"), id="then_work", marks=slow),
]


@pytest.mark.parametrize("commit", COMMITS)
def test_by_default_a_failed_mark_fails_no_commit(rig: Rig, commit: bytes) -> None:
    rig.start(replay="strict")
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "LOCK closed")
        with locked(rig):
            wire.send(commit, query("ROLLBACK"))
            fail_mark(rig)
        told = wire.until_ready()
        assert ("COMMIT" in words(told), "E" in dict(told), rig.orders()) == (True, False, 1)


@pytest.mark.parametrize("commit", [*COMMITS, pytest.param(query("PREPARE TRANSACTION 'x'"), id="prepare", marks=slow)])
def test_a_commit_gets_an_error_if_the_mark_before_it_fails(rig: Rig, commit: bytes) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "LOCK closed")
        with locked(rig):
            wire.send(commit)
            fail_mark(rig)
        assert (words(wire.until_ready())[0], rig.orders(), rig.runs()) == ("57014", 0, 1)
        say(wire, "ROLLBACK", "BEGIN", ORDER, "LOCK closed", "COMMIT")
        assert rig.orders() == 1


@slow
def test_a_mark_after_a_failed_block_is_tried_again(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", "LOCK closed; SELECT 1/0")
        before = rig.value(MARK)
        with locked(rig):
            wire.send(query("ROLLBACK"))
            fail_mark(rig)
        assert words(wire.until_ready()) == ["ROLLBACK", "I"]
        assert rig.value(MARK) > before


@slow
def test_the_statement_of_a_client_that_has_left_runs_after_its_mark(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, ORDER)
        before = rig.value(MARK)
        wire.send(query(CREATE))
        wire.socket.close()
        until_blocking(rig.runs, "the statement has run", equals=2)
        assert rig.value(MARK) > before


@slow
def test_a_statement_that_loses_its_server_during_the_mark_does_not_run(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, ORDER)
        with locked(rig):
            wire.send(query(CREATE))
            rig.until_backends(WAITS)
            rig.link.cut()
        assert words(wire.until_ready())[0] in {"40001", "08007"}
        assert (say(wire, CREATE), rig.runs()) == (["SELECT 1", "I"], 2)
