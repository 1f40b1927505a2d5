"""`SHOW REPLAY` does not call a transaction covered whose answers can never repeat."""

import pytest

from tests.integration.proxy.replay.rig import ORDER, Rig, say

pytestmark = pytest.mark.slow


def covered(rig: Rig) -> int:
    with rig.connect(user="postgres", dbname="flightmode", prepare_threshold=None) as console:
        rows = console.execute("SHOW REPLAY").fetchall()
    return sum(count for _, _, result, _, count, *_ in rows if result == "covered")


@pytest.mark.parametrize(
    "statement",
    ["SELECT nextval('runs')", "SELECT now()", "UPDATE orders SET made = now() RETURNING made"],
)
def test_a_transaction_with_a_changing_answer_is_not_covered(rig: Rig, statement: str) -> None:
    rig.start(admin={"users": ["postgres"]})
    with rig.wire() as wire:
        say(wire, "SELECT 1", "SELECT 2", "BEGIN", ORDER, "COMMIT")
        before = covered(rig)
        assert before > 0
        say(wire, "BEGIN", ORDER, statement, "COMMIT")
        assert covered(rig) == before
