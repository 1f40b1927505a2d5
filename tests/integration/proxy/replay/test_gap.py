"""Others go on between the loss and the replay. No lock gets two holders, and no snapshot moves."""

import pytest

from tests.integration.proxy.frames import SYNC, bind, execute, parse, query, words
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import ON_SEVERAL_MAJORS, REFUSED, RETRY, Rig, say

pytestmark = [pytest.mark.integration, ON_SEVERAL_MAJORS]
slow = pytest.mark.slow

BALANCE = "SELECT balance FROM accounts"
TOUCH = "UPDATE mutex SET n = n + 1 WHERE id = 1"
FOR_UPDATE = "SELECT id FROM mutex WHERE id = 1 FOR UPDATE"
ADVISORY = "SELECT pg_advisory_xact_lock(1)"


def write_function(body: str, result: str = "void") -> str:
    return f"CREATE FUNCTION enter() RETURNS {result} LANGUAGE plpgsql AS $$BEGIN {body}; END$$"


LOCKS = {
    "advisory": ("", ADVISORY),
    "update": ("", TOUCH),
    "table": ("", "LOCK mutex"),
    "row": ("", FOR_UPDATE),
    "upsert": ("", "INSERT INTO mutex VALUES (1) ON CONFLICT (id) DO UPDATE SET n = 1"),
    "with": ("", f"WITH x AS ({TOUCH}) SELECT 1"),
    "one_query": ("", f"SELECT 1; {TOUCH}"),
    "function": (write_function("PERFORM pg_advisory_xact_lock(1)"), "SELECT enter()"),
    "standard_body": (
        f"CREATE FUNCTION enter() RETURNS int BEGIN ATOMIC {FOR_UPDATE}; END",
        "SELECT enter()",
    ),
    "standard_update": (
        f"CREATE FUNCTION enter() RETURNS void BEGIN ATOMIC {TOUCH}; END",
        "SELECT enter()",
    ),
    "standard_upsert": (
        "CREATE FUNCTION enter() RETURNS void BEGIN ATOMIC"
        " INSERT INTO mutex VALUES (1) ON CONFLICT (id) DO UPDATE SET n = 1; END",
        "SELECT enter()",
    ),
    "trigger": (
        write_function(f"{TOUCH}; RETURN NULL", "trigger")
        + "; CREATE TRIGGER t AFTER INSERT ON orders EXECUTE FUNCTION enter()",
        "INSERT INTO orders DEFAULT VALUES",
    ),
    "policy": (
        "ALTER TABLE orders ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;"
        f" CREATE POLICY held ON orders USING (EXISTS ({FOR_UPDATE}))",
        "TABLE orders",
    ),
    "view": (f"CREATE VIEW v AS {FOR_UPDATE}", "TABLE v"),
    "default": (
        "ALTER TABLE orders ADD has_lock bool DEFAULT pg_try_advisory_xact_lock(1)",
        "INSERT INTO orders DEFAULT VALUES",
    ),
}
"""For each way to take a lock: what prepares it, and the statement."""


@pytest.fixture
def rig(rig: Rig) -> Rig:
    rig.create(
        "CREATE TABLE accounts AS SELECT 100 AS balance;"
        " CREATE TABLE mutex (id int PRIMARY KEY, n int); INSERT INTO mutex VALUES (1, 0), (2, 1)"
    )
    return rig


def lose_before(rig: Rig, statement: str, *others: str) -> str:
    """Plan that the server is lost before this statement reaches it, and that others then run."""
    rig.link.lose(Loss(statement.encode(), "unsent", lambda: rig.lose_backends(*others)))
    return statement


@pytest.mark.parametrize(
    "kind",
    [each if each == "advisory" else pytest.param(each, marks=slow) for each in LOCKS],
)
def test_a_lock_has_no_second_holder(rig: Rig, kind: str) -> None:
    setup, lock = LOCKS[kind]
    rig.create(setup)
    with rig.wire() as wire:
        say(wire, "BEGIN", lock)
        write = f"UPDATE accounts SET balance = {rig.value(BALANCE) + 5}"
        other = f"BEGIN; {lock}; UPDATE accounts SET balance = balance + 10; COMMIT"
        assert say(wire, lose_before(rig, write, other)) == RETRY
    assert rig.value(BALANCE) == 110


@slow
@pytest.mark.parametrize("lock", [ADVISORY, FOR_UPDATE])
def test_a_lock_that_was_not_granted_yet_is_asked_for_again(rig: Rig, lock: str) -> None:
    with rig.wire() as wire:
        assert say(wire, "BEGIN", lose_before(rig, lock, lock))[-2:] == ["SELECT 1", "T"]


@pytest.mark.parametrize(
    "begin",
    [
        ["BEGIN ISOLATION LEVEL REPEATABLE READ"],
        ["SET default_transaction_isolation = serializable", "BEGIN"],
        pytest.param(["BEGIN", "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"], marks=slow),
    ],
    ids=["begin", "default", "set"],
)
def test_a_first_read_of_another_table_sees_no_later_commit(rig: Rig, begin: list[str]) -> None:
    with rig.wire() as wire:
        say(wire, *begin, "TABLE mutex")
        assert say(wire, lose_before(rig, BALANCE, "UPDATE accounts SET balance = 0")) == RETRY


@slow
def test_the_level_of_a_role_counts(rig: Rig) -> None:
    rig.server.sql("ALTER ROLE app SET default_transaction_isolation = 'repeatable read'")
    with rig.wire() as wire:
        say(wire, "BEGIN", "SELECT 1")
        assert say(wire, lose_before(rig, BALANCE, "UPDATE accounts SET balance = 0")) == RETRY


@slow
@pytest.mark.parametrize("is_portal", [False, True])
def test_a_cursor_shows_no_later_commit(rig: Rig, is_portal: bool) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN")
        if is_portal:
            wire.ask(parse("TABLE mutex"), bind(portal="c"), execute(1, "c"), SYNC)
        else:
            say(wire, "DECLARE c CURSOR FOR TABLE mutex", "FETCH 1 c")
        assert say(wire, lose_before(rig, "FETCH ALL c", "INSERT INTO mutex VALUES (3)")) == RETRY


@slow
def test_a_holder_and_a_waiter_commit_in_the_order_of_their_answers(rig: Rig) -> None:
    with rig.wire() as holder, rig.wire() as waiter:
        say(holder, "BEGIN", "UPDATE mutex SET n = 3 WHERE id = 1")
        waiter.send(query("UPDATE mutex SET n = 4 WHERE id = 1"))
        rig.until_backends("wait_event_type = 'Lock'")
        rig.link.cut()
        assert say(holder, "COMMIT") == REFUSED
        assert words(waiter.until_ready())[0] in ("UPDATE 1", "08007")
    assert rig.value("SELECT n FROM mutex WHERE id = 1") == 4


@pytest.mark.slow
@pytest.mark.parametrize(
    ("read", "end"), [("TABLE orders", "COMMIT"), ("SELECT table_to_xml('locking', true, true, '')", "40001")]
)
def test_a_read_fires_no_trigger_but_may_reach_a_view_by_a_value(rig: Rig, read: str, end: str) -> None:
    rig.create(
        "CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN DELETE FROM closed; RETURN NEW; END$$",
        "CREATE TRIGGER audit AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION audit()",
        "CREATE VIEW locking AS SELECT pg_try_advisory_xact_lock(1)",
    )
    with rig.wire() as wire:
        say(wire, "BEGIN", read)
        rig.link.cut()
        assert say(wire, "COMMIT") == [end, "I"]
