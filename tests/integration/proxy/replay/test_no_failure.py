"""Without a failure, a lone query gets what a direct connection gets, and costs no catalog read."""

import pytest

from tests.integration.proxy.frames import Wire, client, query
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import COMMITTED, ON_15_AND_18, ORDER, Rig, say

pytestmark = [pytest.mark.integration, ON_15_AND_18]

SCHEMA = """
CREATE TABLE ruled (a int); CREATE RULE r AS ON INSERT TO ruled DO ALSO SELECT NEW.a, 9;
CREATE TABLE silent (a int); CREATE RULE r AS ON INSERT TO silent DO INSTEAD NOTHING;
CREATE TABLE seats (seat int UNIQUE INITIALLY DEFERRED); INSERT INTO seats VALUES (1);
CREATE FUNCTION warn() RETURNS int LANGUAGE plpgsql AS $$BEGIN RAISE WARNING 'a'; RETURN 1; END$$
"""
QUERIES = (
    "INSERT INTO ruled VALUES (1)",
    "INSERT INTO silent VALUES (1)",
    "INSERT INTO seats VALUES (1) RETURNING seat",
    "INSERT INTO seats VALUES (1 / 0)",
    "INSERT INTO seats VALUES ($1)",
    "INSERT INTO seats VALUES (",
    "INSERT INTO orders (run) VALUES (warn()) RETURNING current_query() -- end",
    "INSERT INTO orders DEFAULT VALUES RETURNING now() = statement_timestamp()",
    "SELECT name, warn() FROM pg_cursors",
)


def ask_all(wire: Wire) -> list[object]:
    answers: list[object] = []
    for sql in QUERIES:
        wire.send(query(sql))
        answers.append(wire.until_ready())
    return answers


@pytest.mark.parametrize("level", ["notice", pytest.param("error", marks=pytest.mark.slow)])
@pytest.mark.parametrize("mode", ["full", pytest.param("off", marks=pytest.mark.slow)])
def test_a_lone_query_gets_the_answer_of_a_direct_connection(rig: Rig, level: str, mode: str) -> None:
    rig.start(replay=mode)
    rig.create(SCHEMA)
    rig.server.sql(f"ALTER ROLE app SET client_min_messages = {level}")
    with rig.wire() as wire, client(rig.server.port, user="app") as direct:
        assert ask_all(wire) == ask_all(direct)


@pytest.mark.slow
def test_a_dropped_table_makes_nobody_read_the_catalog(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "SELECT gate()", "SELECT gate()", "SELECT 1")
        reading = rig.link.lose(Loss(b"pg_rewrite", "unsent"))
        for kind in ("TEMP", ""):
            say(wire, f"CREATE {kind} TABLE t ()", "ALTER TABLE t ADD a int", "DROP TABLE t")
            assert say(wire, "SELECT gate()", "BEGIN", ORDER, "COMMIT") == COMMITTED
        rig.link.losses.remove(reading)
        assert reading.times == 0
