"""Each short order of statements in a group commits what PostgreSQL would."""

from itertools import product

import pytest

from tests.integration.proxy.frames import FLUSH, SYNC, Message, Wire, bind, client, execute, parse, query, words
from tests.integration.proxy.replay.rig import ORDER, Rig, say
from tests.integration.proxy.replay.standby_wait import QUIET

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SCHEMA = f"""
CREATE FUNCTION sneak(int) RETURNS int LANGUAGE plpgsql AS $$BEGIN {ORDER}; {QUIET}; RETURN 1; END$$;
CREATE DOMAIN odd AS int CHECK (sneak(VALUE) = 1);
CREATE VIEW seen AS SELECT sneak(1) AS a;
"""
STATEMENTS = {
    "begin": "BEGIN",
    "commit": "COMMIT",
    "chain": "COMMIT AND CHAIN",
    "rollback": "ROLLBACK",
    "write": "SELECT sneak(1)",
    "view": "TABLE seen",
    "inner_commit": "DO $$BEGIN PERFORM sneak(1); COMMIT; END$$",
    "error": "SELECT 1 / 0",
}
STEPS = {name: parse(sql) + bind() + execute() for name, sql in STATEMENTS.items()}
STEPS["domain"] = parse("SELECT '{1}'::odd[]")
ORDERS = [
    *product(STEPS, repeat=1),
    *product(STEPS, repeat=2),
    *product(("commit", "rollback", "view"), ("begin", "inner_commit"), ("begin", "error", "domain")),
]
STARTS = {"idle": ["SELECT 1"], "block": ["BEGIN", "SELECT sneak(1)"]}


def run_group(wire: Wire, order: tuple[str, ...], *, in_parts: bool) -> list[str]:
    """Return the group's answer. A ROLLBACK follows it at once."""
    told: list[Message] = []
    for step in order:
        if in_parts:
            wire.send(STEPS[step], FLUSH)
            while "E" not in dict(told):
                told.append(wire.next())
                if told[-1][0] == ("1" if step == "domain" else "C"):
                    break
    wire.send(*(STEPS[step] for step in order if not in_parts), SYNC, query("ROLLBACK"))
    told += wire.until_ready()
    wire.until_ready()
    return words(told)


def run_orders(rig: Rig, wire: Wire, start: str, *, in_parts: bool) -> dict[tuple[str, ...], tuple[list[str], int]]:
    """Return each order's answer, and the number of rows that it has committed."""
    found, before = {}, rig.orders()
    with rig.server.connect() as direct:
        for order in ORDERS:
            say(wire, *STARTS[start])
            answer = run_group(wire, order, in_parts=in_parts)
            after = direct.execute("SELECT count(*) FROM orders").fetchall()[0][0]
            found[order], before = (answer, after - before), after
    return found


@pytest.mark.parametrize("in_parts", [False, True], ids=["whole", "in_parts"])
@pytest.mark.parametrize("start", STARTS)
def test_each_order_gets_the_answer_and_the_rows_of_postgres(rig: Rig, start: str, *, in_parts: bool) -> None:
    rig.create(SCHEMA)
    with client(rig.server.port, user="app") as direct, rig.wire() as wire:
        expected = run_orders(rig, direct, start, in_parts=in_parts)
        assert run_orders(rig, wire, start, in_parts=in_parts) == expected
