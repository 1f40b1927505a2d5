"""A logical consumer misses no row and sees no receipt. Outcomes are found beside it."""

from collections.abc import Iterator

import pytest

from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import (
    COMMITTED,
    INSERTED,
    ON_SEVERAL_MAJORS,
    ORDER,
    REFUSED,
    Rig,
    say,
)

pytestmark = [pytest.mark.integration, pytest.mark.slow, ON_SEVERAL_MAJORS]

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
