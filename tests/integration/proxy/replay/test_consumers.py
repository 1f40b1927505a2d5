"""A logical consumer that skips transactions with an origin misses no row."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from postgres_servers import HOST

from flightmode.postgres.replication_origins import FUNCTIONS
from tests.integration.proxy.frames import query
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import COMMITTED, INSERTED, ON_15_AND_18, ORDER, Rig, say
from tests.wait import WAIT_S, until_blocking

pytestmark = [pytest.mark.integration, ON_15_AND_18]
slow = pytest.mark.slow

SLOT = "SELECT pg_create_logical_replication_slot('consumer', 'test_decoding')"
WITH_ORIGIN = "SELECT count(*) FROM orders WHERE (pg_xact_commit_timestamp_origin(xmin)).roident > 0"
WRITES = {
    "lone": [ORDER],
    "block": ["BEGIN", ORDER, "COMMIT"],
    "one_query": [f"BEGIN; {ORDER}; COMMIT"],
    "do": [f"DO $$BEGIN {ORDER}; END$$"],
    "pinned": ["SELECT pg_advisory_lock(1)", ORDER],
}


@pytest.fixture(scope="module")
def wal_level() -> str:
    return "logical"


@pytest.fixture
def rig(rig: Rig) -> Iterator[Rig]:
    rig.start(pool_size=1)
    yield rig
    rig.server.sql(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots",
        "DROP PUBLICATION IF EXISTS everything",
    )


def consumed(rig: Rig) -> int:
    changes = "pg_logical_slot_get_changes('consumer', NULL, NULL, 'only-local', 'on')"
    return int(rig.value(f"SELECT count(*) FROM {changes} WHERE data LIKE '%orders: INSERT%'"))


@pytest.mark.parametrize(
    "kind",
    [each if each in ("block", "one_query") else pytest.param(each, marks=slow) for each in WRITES],
)
def test_a_slot_that_is_created_later_misses_no_row(rig: Rig, kind: str) -> None:
    with rig.wire() as wire:
        say(wire, ORDER)
        assert rig.value(WITH_ORIGIN) == 0
        rig.server.sql(SLOT)
        for _ in range(3):
            assert say(wire, *WRITES[kind])[-1] == "I"
        assert (rig.orders(), consumed(rig)) == (4, 3)


@pytest.mark.parametrize("is_created_first", [False, pytest.param(True, marks=slow)])
def test_a_block_that_is_open_while_a_slot_is_created_commits(rig: Rig, is_created_first: bool) -> None:
    """Its DDL forbids a replay. A slot waits for a transaction that has written."""
    change = f"ALTER TABLE closed ADD a int; {ORDER}"
    with rig.wire() as wire, ThreadPoolExecutor(1) as thread:
        say(wire, "BEGIN", "SELECT 1" if is_created_first else change)
        slot = thread.submit(rig.server.sql, SLOT)
        if is_created_first:
            slot.result(WAIT_S)
            say(wire, change)
        else:
            rig.until_backends("wait_event = 'transactionid'")
        assert say(wire, "COMMIT") == COMMITTED
        slot.result(WAIT_S)
        assert say(wire, ORDER) == INSERTED
    assert (rig.runs(), consumed(rig)) == (2, 1 + is_created_first)


BEGINNINGS = {
    "lock": ([], "LOCK closed IN SHARE MODE; " + ORDER),
    "mode": ([], "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; " + ORDER),
    "large": (["SELECT repeat('x', 2000000)"], ORDER),
    "chain": (["DELETE FROM closed", "ROLLBACK AND CHAIN"], ORDER),
    "no_row": (["DELETE FROM closed"], ORDER),
}
"""What a block does before the slot is created, and its write afterwards."""


@pytest.mark.parametrize("end", ["SELECT 1; COMMIT", pytest.param("COMMIT", marks=slow)])
@pytest.mark.parametrize("kind", [each if each == "lock" else pytest.param(each, marks=slow) for each in BEGINNINGS])
def test_no_slot_slips_into_a_block(rig: Rig, kind: str, end: str) -> None:
    before, write = BEGINNINGS[kind]
    with rig.wire() as wire:
        say(wire, "BEGIN", *before)
        rig.server.sql(SLOT)
        assert say(wire, write, end)[-2:] == COMMITTED
    assert (rig.runs(), consumed(rig)) == (1, 1)


@slow
@pytest.mark.parametrize("write", ["TABLE ordering", f"SAVEPOINT a; {ORDER}"])
def test_a_hidden_write_before_a_pipelined_commit_is_not_skipped(rig: Rig, write: str) -> None:
    rig.create(
        f"CREATE FUNCTION place() RETURNS int LANGUAGE sql AS $${ORDER} RETURNING 1$$",
        "CREATE VIEW ordering AS SELECT place()",
    )
    with rig.wire() as wire:
        say(wire, "SELECT gate()", "BEGIN")
        rig.server.sql(SLOT)
        assert say(wire, write, "SELECT 1; COMMIT")[-2:] == COMMITTED
    assert (rig.orders(), consumed(rig)) == (1, 1)


@slow
@pytest.mark.parametrize("mode", ["full", "outcome"])
@pytest.mark.parametrize("values", [None, [7]], ids=["query", "extended"])
def test_a_lone_write_that_meets_a_new_slot_commits_whatever_it_does(
    rig: Rig, mode: str, values: list[int] | None
) -> None:
    rig.proxy.stop()
    rig.start(pool_size=1, replay=mode)
    write = f"INSERT INTO orders (run) VALUES (setval('runs', {'%s' if values else 7}))".encode()
    with rig.connect() as client:
        client.execute(write, values)
        rig.server.sql(SLOT)
        assert client.execute(write, values).statusmessage == "INSERT 0 1"
    assert (rig.orders(), consumed(rig)) == (2, 1)


@pytest.mark.parametrize("kind", ["do", pytest.param("lone", marks=slow)])
def test_a_statement_that_waits_while_a_slot_is_created_is_not_skipped(rig: Rig, kind: str) -> None:
    """Either the slot waits for it, or the consumer gets it."""
    write = "INSERT INTO orders (run) SELECT gate()"
    rig.close_gate()
    with rig.wire() as wire, ThreadPoolExecutor(1) as thread:
        wire.send(query(f"DO $$BEGIN {write}; END$$" if kind == "do" else write))
        rig.until_at_gate()
        slot = thread.submit(rig.server.sql, SLOT)
        waits = "wait_event = 'transactionid'"
        until_blocking(lambda: slot.done() or rig.backends(waits), "the slot is made, or waits")
        is_made = slot.done()
        rig.open_gate()
        wire.until_ready()
        slot.result(WAIT_S)
    assert (rig.orders(), consumed(rig)) == (1, is_made)


@slow
def test_a_chain_of_transactions_notices_a_slot(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "COMMIT AND CHAIN")
        rig.server.sql(SLOT)
        assert say(wire, ORDER, "COMMIT AND CHAIN", "COMMIT") == COMMITTED
    assert consumed(rig) == 1


@slow
@pytest.mark.parametrize("before", [[], ["BEGIN"]], ids=["lone", "block"])
@pytest.mark.parametrize("call", [SLOT, "SELECT subscribe()", "DO 'BEGIN PERFORM subscribe(); END'"])
def test_a_client_can_create_a_slot(rig: Rig, before: list[str], call: str) -> None:
    """PostgreSQL refuses that in a transaction that has an ID."""
    rig.create(f"CREATE FUNCTION subscribe() RETURNS record LANGUAGE sql AS $${SLOT}$$")
    with rig.wire(user="postgres") as wire:
        assert say(wire, *before, call)[-2] in ("SELECT 1", "DO")


def test_a_role_cannot_hide_its_writes_from_a_slot(rig: Rig) -> None:
    with rig.server.connect() as direct:
        direct.execute("SET ROLE app; SELECT flightmode_take_origin()")
        rig.server.sql(SLOT)
        direct.execute(ORDER.encode())
    assert consumed(rig) == 1


def test_a_slot_that_was_there_before_misses_no_row(rig: Rig) -> None:
    rig.server.sql(SLOT)
    with rig.wire() as wire:
        for statements in WRITES.values():
            say(wire, *statements)
    assert consumed(rig) == rig.orders() == len(WRITES)


@slow
@pytest.mark.parametrize("call", ["flightmode_set_token('FF/0', now())", "flightmode_leave_origin()"])
def test_a_trigger_cannot_touch_the_origin_of_a_subscription(rig: Rig, call: str) -> None:
    """The subscription would skip rows, or get them twice."""
    table = "CREATE TABLE copied (n int, is_refused bool)"
    rig.server.sql(table, "CREATE PUBLICATION everything FOR TABLE copied", "CREATE DATABASE copy")
    rig.server.sql(SLOT.replace("test_decoding", "pgoutput"))
    source = f"host={HOST} port={rig.server.port} user=postgres dbname=postgres"
    with psycopg.connect(source, dbname="copy", autocommit=True) as copy:
        copy.execute(FUNCTIONS.encode())
        copy.execute(
            f"{table}; CREATE FUNCTION meddle() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN"
            f" PERFORM {call}; RETURN NULL; EXCEPTION WHEN insufficient_privilege THEN"
            " UPDATE public.copied SET is_refused = true; RETURN NULL; END$$;"
            " CREATE CONSTRAINT TRIGGER meddle AFTER INSERT ON copied INITIALLY DEFERRED"
            " FOR EACH ROW EXECUTE FUNCTION meddle();"
            " ALTER TABLE copied ENABLE ALWAYS TRIGGER meddle".encode()
        )
        copy.execute(
            f"CREATE SUBSCRIPTION consumer CONNECTION '{source}' PUBLICATION everything"
            " WITH (create_slot = false, copy_data = false)".encode()
        )
        try:
            rig.server.sql(*["INSERT INTO copied VALUES (1)"] * 2)
            count = "SELECT count(*) FROM copied"
            until_blocking(lambda: copy.execute(count).fetchall(), "rows come", equals=[(2,)])
            positions = "SELECT remote_lsn FROM pg_replication_origin_status"
            assert ("FF/0",) not in copy.execute(positions).fetchall()
            assert copy.execute("SELECT is_refused FROM copied").fetchall() == [(True,)] * 2
        finally:
            copy.execute("DROP SUBSCRIPTION consumer")
    rig.server.sql("DROP DATABASE copy WITH (FORCE)")


@slow
def test_a_subscriber_with_origin_none_misses_no_row(rig: Rig, major: str) -> None:
    """This reads the slot as a subscription does. PostgreSQL 15 lacks the option."""
    option = "" if major == "15" else ", 'origin', 'none'"
    with rig.wire() as wire:
        say(wire, ORDER)
        rig.server.sql(
            "CREATE PUBLICATION everything FOR ALL TABLES",
            SLOT.replace("test_decoding", "pgoutput"),
        )
        assert say(wire, ORDER) == INSERTED
        assert say(wire, "BEGIN", ORDER, "COMMIT") == COMMITTED
    changes = (
        "pg_logical_slot_get_binary_changes('consumer', NULL, NULL, 'proto_version', '1',"
        f" 'publication_names', 'everything'{option})"
    )
    kinds = rig.value(f"SELECT string_agg(chr(get_byte(data, 0)), '') FROM {changes}")
    assert (kinds.count("I"), kinds.count("O")) == (2, 0)


@slow
@pytest.mark.parametrize("when", ["unsent", "answered"])
def test_without_a_token_a_commit_in_doubt_is_not_guessed(rig: Rig, when: str) -> None:
    rig.server.sql(SLOT)
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        rig.link.lose(Loss(b"COMMIT", when))
        rig.assert_true(say(wire, "COMMIT"))
        assert consumed(rig) == rig.orders()


@slow
def test_an_open_transaction_is_replayed_for_a_consumer_too(rig: Rig) -> None:
    rig.server.sql(SLOT)
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        rig.link.cut()
        assert (say(wire, "COMMIT"), rig.orders(), consumed(rig)) == (COMMITTED, 1, 1)
