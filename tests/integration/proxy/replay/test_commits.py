"""The connection is lost during a commit. The client is told what has really happened."""

import select
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import psycopg
import pytest

from tests.integration.proxy.frames import Wire, extended, query, words
from tests.integration.proxy.replay.link import Loss, all_but_ready
from tests.integration.proxy.replay.rig import COMMITTED, INSERTED, ON_15_AND_18, ORDER, TEA, UNKNOWN, Rig, say
from tests.wait import until_blocking

pytestmark = [pytest.mark.integration, ON_15_AND_18]
slow = pytest.mark.slow
PROTOCOLS = pytest.mark.parametrize("ask", [query, pytest.param(extended, marks=slow)])
Ask = Callable[[str], bytes]

FENCING = "usename = 'app' AND query LIKE '%pg_terminate_backend%'"
WAITING = "wait_event = 'SyncRep' AND usename = 'app'"
GATE_AT_COMMIT = (
    "CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM gate(); RETURN NULL; END'",
    "CREATE CONSTRAINT TRIGGER wait AFTER INSERT ON orders INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait()",
)
SCRATCH = (
    "CREATE FUNCTION scratch() RETURNS void LANGUAGE plpgsql"
    " AS $$BEGIN EXECUTE 'CREATE TE' || 'MP TABLE scratch ()'; END$$"
)
"""Makes a temporary table without pinning its caller."""
FAILS_AT_COMMIT = (
    "CREATE TABLE seats (seat int UNIQUE INITIALLY DEFERRED)",
    "INSERT INTO seats VALUES (1)",
)


def token_in(request: bytes) -> str:
    """Find the binary moment in a request that is close to now, and write it as SQL."""
    now = (time.time() - 946_684_800) * 1e6
    numbers = (int.from_bytes(request[at : at + 8]) for at in range(len(request)))
    (micros,) = {number for number in numbers if abs(number - now) < 3600e6}
    return f"timestamptz '2000-01-01 00:00+00' + '{micros // 10**6} s {micros % 10**6} us'"


def commit_as_stranger(rig: Rig, moment: str) -> None:
    rig.server.sql(
        "SELECT pg_replication_origin_create('stranger')",
        "SELECT pg_replication_origin_session_setup('stranger')",
        f"SELECT pg_replication_origin_xact_setup('0/1', {moment}), pg_current_xact_id()",
        "SELECT pg_replication_origin_session_reset()",
        "SELECT pg_replication_origin_drop('stranger')",
    )


@PROTOCOLS
def test_a_commit_that_has_happened_is_found(rig: Rig, ask: Ask) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", "answered"))
        assert wire.ask(ask("COMMIT"))[-2:] == COMMITTED
        assert (rig.orders(), rig.runs()) == (1, 1)
        assert say(wire, "SELECT count(*) FROM orders") == ["T", "1", "SELECT 1", "I"]


@PROTOCOLS
def test_a_commit_that_never_arrived_is_not_taken_for_the_one_before(rig: Rig, ask: Ask) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "COMMIT", "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", "unsent"))
        assert wire.ask(ask("COMMIT"))[-2:] == COMMITTED
        assert (rig.orders(), rig.runs()) == (2, 3)


def test_the_same_token_under_another_origin_is_not_the_commit(rig: Rig) -> None:
    def same_moment() -> None:
        commit_as_stranger(rig, token_in(loss.request))

    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        loss = rig.link.lose(Loss(b"COMMIT", "unsent", same_moment))
        rig.assert_true(say(wire, "COMMIT"))


@PROTOCOLS
def test_a_lone_write_that_never_arrived_runs_once(rig: Rig, ask: Ask) -> None:
    with rig.wire() as wire:
        rig.link.lose(Loss(TEA, "unsent"))
        assert wire.ask(ask(ORDER))[-2:] == INSERTED
        assert (rig.orders(), rig.runs()) == (1, 1)


@PROTOCOLS
def test_a_lone_write_that_has_committed_gets_its_own_answer(rig: Rig, ask: Ask) -> None:
    with rig.wire() as wire:
        rig.link.lose(Loss(TEA, "answered", passes=all_but_ready))
        assert wire.ask(ask(f"{ORDER} RETURNING id, run"))[-3:] == ["1,1", *INSERTED]
        assert (rig.orders(), rig.runs()) == (1, 1)


@slow
def test_a_lone_write_whose_answer_is_lost_is_reported_as_committed(rig: Rig) -> None:
    with rig.connect() as client:
        rig.link.lose(Loss(TEA, "answered"))
        with pytest.raises(psycopg.errors.TransactionResolutionUnknown, match="has committed"):
            client.execute(ORDER)
        assert (rig.orders(), rig.runs()) == (1, 1)


@slow
@pytest.mark.parametrize("when", ["unsent", "answered"])
@pytest.mark.parametrize("moment", ["'infinity'", "'-infinity'", "'1970-01-01'"])
def test_an_odd_commit_time_of_a_stranger_changes_nothing(rig: Rig, when: str, moment: str) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", when, lambda: commit_as_stranger(rig, moment)))
        assert (say(wire, "COMMIT"), rig.orders()) == (COMMITTED, 1)


@slow
@pytest.mark.parametrize("moment", ["'infinity'", "now()"])
@pytest.mark.parametrize("is_deferred", [False, True])
def test_a_write_that_replaces_its_token_happens_once(rig: Rig, moment: str, is_deferred: bool) -> None:
    rig.create(
        "CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN"
        f" PERFORM flightmode_set_token('0/1', {moment}); RETURN NULL; END$$",
        "CREATE CONSTRAINT TRIGGER stamp AFTER INSERT ON orders INITIALLY DEFERRED"
        " FOR EACH ROW EXECUTE FUNCTION stamp()",
    )
    with rig.wire() as wire:
        rig.link.lose(Loss(b"COMMIT" if is_deferred else TEA, "answered"))
        rig.assert_true(say(wire, "BEGIN", ORDER, "COMMIT") if is_deferred else say(wire, ORDER))
        assert rig.runs() == 1


@slow
@pytest.mark.parametrize("user", ["postgres", "app"])
def test_a_client_that_replaces_the_origin_misleads_nobody(rig: Rig, user: str) -> None:
    rig.server.sql(f"SELECT pg_replication_origin_create('own_{user}')")
    other = {
        "postgres": "pg_replication_origin_session_setup(''own_postgres'')",
        "app": "flightmode_take_origin()",
    }[user]
    rig.start(pool_size=1)
    with rig.wire(user=user) as wire:
        say(
            wire,
            "DELETE FROM orders",
            f"DO 'BEGIN PERFORM flightmode_leave_origin(); PERFORM {other}; END'",
        )
    with rig.wire(user=user) as wire:
        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", "answered"))
        rig.assert_true(say(wire, "COMMIT"))
        assert rig.runs() == 1


@slow
def test_a_commit_that_has_failed_fails_again(rig: Rig) -> None:
    rig.create(*FAILS_AT_COMMIT)
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "INSERT INTO seats VALUES (1)")
        rig.link.lose(Loss(b"COMMIT", "answered"))
        assert (say(wire, "COMMIT"), rig.orders()) == (["23505", "I"], 0)


@slow
def test_a_lone_write_whose_commit_has_failed_is_not_acknowledged(rig: Rig) -> None:
    rig.create(*FAILS_AT_COMMIT)
    with rig.wire() as wire:
        rig.link.lose(Loss(b"INTO seats", "answered", passes=lambda all_: all_.partition(b"E\0\0\0")[0]))
        assert say(wire, "INSERT INTO seats VALUES (1)") == ["23505", "I"]


@slow
def test_a_commit_with_subtransactions_is_found(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", "SAVEPOINT a", ORDER, "ROLLBACK TO a", ORDER, "SAVEPOINT b", ORDER)
        rig.link.lose(Loss(b"COMMIT", "answered"))
        assert (say(wire, "COMMIT"), rig.orders(), rig.runs()) == (COMMITTED, 2, 3)


@slow
def test_a_commit_is_found_while_an_older_transaction_is_open(rig: Rig) -> None:
    with rig.wire() as wire, rig.server.connect() as older:
        older.execute("BEGIN; SELECT pg_current_xact_id()")
        say(wire, "BEGIN", ORDER)
        # The floor of the next commit must not pass this transaction's ID.
        with rig.wire() as younger:
            say(younger, "DELETE FROM closed", "INSERT INTO orders (item) VALUES ('jam')")
        rig.link.lose(Loss(b"COMMIT", "answered"))
        assert (say(wire, "COMMIT"), rig.orders(), rig.runs()) == (COMMITTED, 2, 1)


@pytest.mark.parametrize("is_lone", [False, pytest.param(True, marks=slow)])
def test_a_commit_that_arrives_late_can_no_longer_succeed(rig: Rig, is_lone: bool) -> None:
    with rig.wire() as wire:
        loss = rig.link.lose(Loss(TEA if is_lone else b"COMMIT", "unsent", lingers=True))
        answer = say(wire, ORDER) if is_lone else say(wire, "BEGIN", ORDER, "COMMIT")
        loss.deliver_late()
        assert (answer, rig.orders()) == (INSERTED if is_lone else COMMITTED, 1)


@slow
def test_a_commit_that_is_still_running_happens_once(rig: Rig) -> None:
    rig.create(*GATE_AT_COMMIT)
    rig.close_gate()
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", "running", rig.until_at_gate, lingers=True))
        wire.send(query("COMMIT"))
        until_blocking(rig.runs, "the transaction has run again", equals=2)
        rig.open_gate()
        assert (words(wire.until_ready()), rig.orders()) == (COMMITTED, 1)


def has_answer(wire: Wire) -> bool:
    return bool(select.select([wire.socket], [], [], 0)[0])


@contextmanager
def standby_away(rig: Rig) -> Iterator[None]:
    """Make each commit with `synchronous_commit = on` wait until the block ends."""

    def wait_for(standby: str) -> None:
        change = f"ALTER SYSTEM SET synchronous_standby_names = '{standby}'"
        rig.server.sql(change, "SELECT pg_reload_conf()")

    def is_in_force() -> bool:
        with rig.server.connect(options="-c synchronous_commit=on") as direct:
            direct.pgconn.send_query(b"SELECT pg_logical_emit_message(true, '', '')")
            pid = direct.info.backend_pid
            waits = f"pid = {pid} AND wait_event = 'SyncRep'"
            is_idle = f"pid = {pid} AND state = 'idle' AND query <> ''"
            until_blocking(lambda: rig.backends(f"({waits} OR {is_idle})"))
            found = rig.backends(waits) == 1
            rig.terminate(f"pid = {pid}")
            direct.close()
            return found

    wait_for("absent")
    try:
        until_blocking(is_in_force, "commits wait for the standby")
        yield
    finally:
        wait_for("")


def test_a_commit_that_waits_for_its_standby_is_not_acknowledged_early(rig: Rig) -> None:
    rig.server.sql("ALTER ROLE app SET synchronous_commit = on")
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        with standby_away(rig):
            rig.link.lose(Loss(b"COMMIT", "running", lambda: rig.until_backends(WAITING)))
            wire.send(query("COMMIT"))
            until_blocking(lambda: rig.backends(FENCING) or rig.runs() > 1, "the proxy has acted")
            assert (rig.backends(WAITING), rig.orders(), rig.runs()) == (1, 0, 1)
            assert not has_answer(wire)
        assert (words(wire.until_ready()), rig.orders(), rig.runs()) == (COMMITTED, 1, 1)


def test_a_found_commit_is_acknowledged_only_once_the_standby_has_it(rig: Rig) -> None:
    """The client's own commit does not wait here, so the one that waits is the proxy's."""
    rig.server.sql("ALTER ROLE app SET synchronous_commit = local")
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        with standby_away(rig):
            rig.link.lose(Loss(b"COMMIT", "answered"))
            wire.send(query("COMMIT"))
            until_blocking(lambda: rig.backends(WAITING) or has_answer(wire), "the proxy has acted")
            assert not has_answer(wire)
        assert (words(wire.until_ready()), rig.orders(), rig.runs()) == (COMMITTED, 1, 1)


@pytest.mark.parametrize(
    "statements",
    [
        pytest.param([ORDER], id="lone", marks=slow),
        pytest.param(["BEGIN", ORDER, "COMMIT"], id="block", marks=slow),
        pytest.param(["DISCARD ALL", f"DO $$BEGIN {ORDER}; END$$"], id="no_token"),
    ],
)
def test_a_role_that_wants_no_warnings_is_told_of_an_unconfirmed_commit(rig: Rig, statements: list[str]) -> None:
    rig.server.sql("ALTER ROLE app SET synchronous_commit = on; ALTER ROLE app SET client_min_messages = error")
    with rig.wire() as wire:
        say(wire, "SELECT 1", *statements[:-1])
        with standby_away(rig):
            wire.send(query(statements[-1]))
            rig.until_backends(WAITING)
            rig.server.sql(f"SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE {WAITING}")
            assert words(wire.until_ready()) == UNKNOWN


def test_a_commit_of_a_backend_with_temporary_tables_is_not_repeated(rig: Rig) -> None:
    rig.create(SCRATCH)
    rig.start(pool_size=1)
    with rig.wire() as wire:
        say(wire, "SELECT scratch()", "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", "answered"))
        rig.assert_true(say(wire, "COMMIT"))
        assert rig.runs() == 1


@slow
@pytest.mark.parametrize("is_lone", [False, True])
def test_a_backend_that_drops_temporary_tables_does_not_commit_the_token(rig: Rig, is_lone: bool) -> None:
    """A backend drops them in a transaction of its own when it ends."""
    rig.create(*GATE_AT_COMMIT, SCRATCH)
    rig.close_gate()
    rig.start(pool_size=1)

    def end_backend() -> None:
        rig.until_at_gate()
        rig.terminate("usename = 'app'")
        rig.until_backends("usename = 'app'", 0)
        rig.open_gate()

    with rig.wire() as wire:
        say(wire, "SELECT scratch()")
        rig.link.lose(Loss(TEA if is_lone else b"COMMIT", "running", end_backend))
        rig.assert_true(say(wire, ORDER) if is_lone else say(wire, "BEGIN", ORDER, "COMMIT"))


@slow
@pytest.mark.parametrize("when", ["unsent", "answered"])
@pytest.mark.parametrize("ask", [query, extended])
def test_a_write_that_is_pipelined_behind_a_lone_write(rig: Rig, when: str, ask: Ask) -> None:
    with rig.wire() as wire:
        rig.link.lose(Loss(TEA, when, passes=all_but_ready))
        wire.send(ask(ORDER), ask(ORDER.replace("tea", "jam")))
        for item in ("tea", "jam"):
            answer = words(wire.until_ready())[-2:]
            stored = rig.value(f"SELECT count(*) FROM orders WHERE item = '{item}'")
            assert (answer, stored) in [(INSERTED, 1), (UNKNOWN, 0), (UNKNOWN, 1)]
        assert say(wire, "SELECT 7") == ["T", "7", "SELECT 1", "I"]


@slow
@pytest.mark.parametrize(
    "text",
    [
        f"BEGIN; {ORDER}; COMMIT",
        f"{ORDER}; COMMIT; SELECT 1",
        f"{ORDER}; SELECT 1",
        f"DO $$BEGIN {ORDER}; COMMIT; END$$",
        "CALL place()",
        "SELECT placed()",
        f"WITH new AS ({ORDER} RETURNING 1) SELECT * FROM new",
        f"EXPLAIN ANALYZE {ORDER}",
    ],
)
def test_a_hidden_commit_is_neither_repeated_nor_denied(rig: Rig, text: str) -> None:
    rig.create(
        f"CREATE PROCEDURE place() LANGUAGE plpgsql AS $$BEGIN {ORDER}; COMMIT; END$$",
        f"CREATE FUNCTION placed() RETURNS int LANGUAGE sql AS $${ORDER} RETURNING 1$$",
    )
    with rig.wire() as wire:
        rig.link.lose(Loss(text.encode(), "answered"))
        assert (say(wire, text)[-2:], rig.orders(), rig.runs()) == (UNKNOWN, 1, 1)


@slow
@pytest.mark.parametrize("end", ["COMMIT AND CHAIN", "PREPARE TRANSACTION 'gid'"])
def test_another_end_of_a_transaction_is_neither_repeated_nor_denied(rig: Rig, end: str) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(end.encode(), "answered"))
        answer = say(wire, end)
        if rig.value("SELECT count(*) FROM pg_prepared_xacts"):
            rig.server.sql("COMMIT PREPARED 'gid'")
        assert (answer[0], rig.orders(), rig.runs()) == ("08007", 1, 1)


@slow
def test_a_rollback_in_flight_is_answered(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(b"ROLLBACK", "unsent"))
        assert (say(wire, "ROLLBACK"), rig.orders(), rig.runs()) == (["ROLLBACK", "I"], 0, 1)
