"""The recordings are bounded: 1 MiB for a transaction, and 64 MiB for all of a shard."""

from contextlib import ExitStack

import pytest

from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import (
    COMMITTED,
    ORDER,
    RETRY,
    Rig,
    say,
)
from tests.integration.proxy.stage import most_resident_kb

pytestmark = [pytest.mark.integration, pytest.mark.slow]

LARGE = {
    "answers": ["SELECT repeat('x', 1000) FROM generate_series(1, 1100)"],
    "one_row": ["SELECT repeat('x', 1100000)"],
    "one_statement": [f"SELECT length('{'x' * 1_100_000}')"],
    "statements": [f"SELECT length('{'x' * 10_000}')"] * 110,
}
HALF = "SELECT repeat('x', 1000) FROM generate_series(1, 500)"


@pytest.mark.parametrize("kind", LARGE)
def test_a_large_transaction_gets_40001_and_the_next_is_replayed(rig: Rig, kind: str) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", *LARGE[kind])
        rig.link.cut()
        assert say(wire, "SELECT 1") == RETRY
        say(wire, "ROLLBACK", "BEGIN", *LARGE[kind], "COMMIT", "BEGIN", HALF)
        rig.link.cut()
        assert (say(wire, ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 1)


@pytest.mark.parametrize(("when", "answer", "orders"), [("unsent", ["40001", "I"], 0), ("answered", COMMITTED, 1)])
def test_the_outcome_of_a_large_transaction_is_exact(rig: Rig, when: str, answer: list[str], orders: int) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, *LARGE["answers"])
        rig.link.lose(Loss(b"COMMIT", when))
        assert (say(wire, "COMMIT"), rig.orders()) == (answer, orders)


def test_a_lone_write_with_a_long_answer_that_breaks_off_happens_once(rig: Rig) -> None:
    write = "INSERT INTO orders (item) SELECT repeat('x', 999) FROM generate_series(1, 600)"
    with rig.wire() as wire:
        rig.link.lose(Loss(b"RETURNING", "answered", passes=lambda answer: answer[:400_000]))
        assert (say(wire, f"{write} RETURNING item")[-2:], rig.orders()) == (["08007", "I"], 600)


def test_all_recordings_together_are_bounded(rig: Rig) -> None:
    """The 150 transactions have 140 MB of answers."""
    rig.start(pool_size=150)
    nearly_all = "SELECT repeat('x', 30000) FROM generate_series(1, 31)"
    with ExitStack() as stack:
        wires = [stack.enter_context(rig.wire()) for _ in range(150)]
        for wire in wires:
            say(wire, "BEGIN", "SELECT 1")
        before_kb = most_resident_kb(rig.proxy)
        for wire in wires:
            say(wire, nearly_all)
        assert most_resident_kb(rig.proxy) - before_kb < 100 * 1024
        assert all(say(wire, "COMMIT") == COMMITTED for wire in wires)
        say(wires[0], "BEGIN", nearly_all)
        rig.link.lose(Loss(b"'next'", "unsent"))
        assert (say(wires[0], "SELECT 'next'", ORDER, "COMMIT"), rig.orders()) == (COMMITTED, 1)
