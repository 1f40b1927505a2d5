"""A logical consumer misses no row and sees no receipt. Outcomes are found beside it."""

from collections.abc import Iterator

import psycopg
import pytest

from bench.harness.postgres_servers import HOST
from flightmode.postgres.replication_origins import FUNCTIONS
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import (
    COMMITTED,
    INSERTED,
    ON_15_AND_18,
    ORDER,
    REFUSED,
    Rig,
    say,
)
from tests.wait import until_blocking

pytestmark = [pytest.mark.integration, pytest.mark.slow, ON_15_AND_18]

SLOT = "SELECT pg_create_logical_replication_slot('consumer', 'test_decoding')"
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


def test_a_consumer_gets_the_rows_and_nothing_else(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, ORDER)
        rig.server.sql(SLOT)
        for statements in WRITES.values():
            say(wire, *statements)
    changes = "pg_logical_slot_get_changes('consumer', NULL, NULL, 'only-local', 'on')"
    kinds = rig.value(f"SELECT array_agg(split_part(data, ' ', 1)) FROM {changes}")
    assert kinds == ["BEGIN", "table", "COMMIT"] * len(WRITES)


@pytest.mark.parametrize(("when", "answer", "orders"), [("unsent", REFUSED, 0), ("answered", COMMITTED, 1)])
def test_the_outcome_of_a_commit_is_found(rig: Rig, when: str, answer: list[str], orders: int) -> None:
    rig.server.sql(SLOT)
    with rig.wire() as wire:
        rig.link.lose(Loss(b"COMMIT", when))
        assert (say(wire, "BEGIN", ORDER, "COMMIT"), rig.orders(), consumed(rig)) == (answer, orders, orders)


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
