"""A cancelled commit goes on waiting for its standby, whatever hides the write or turns its warning off."""

import pytest

from tests.integration.proxy.frames import (
    FLUSH,
    SYNC,
    bind,
    execute,
    extended,
    frame,
    parse,
    query,
    words,
)
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import COMMITTED, INSERTED, ORDER, Rig, say
from tests.integration.proxy.replay.standby_wait import (
    QUIET,
    assert_outlasts_a_cancel,
)

pytestmark = pytest.mark.integration
slow = pytest.mark.slow

DEFINE = "CREATE FUNCTION quiet() RETURNS {} LANGUAGE plpgsql AS $$BEGIN {}; RETURN NULL; END$$"
TRIGGER = (
    DEFINE.format("trigger", QUIET) + "; CREATE CONSTRAINT TRIGGER quiet AFTER INSERT ON orders"
    " INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION quiet()"
)
PLAIN_TRIGGER = TRIGGER.replace(" INITIALLY DEFERRED", "")
WAYS = {
    "do": ("", [f"DO $$BEGIN {QUIET}; {ORDER}; END$$"]),
    "session": ("", ["DO 'BEGIN SET client_min_messages = error; END'", f"BEGIN; {ORDER}; COMMIT"]),
    "function": (DEFINE.format("int", QUIET), ["BEGIN", "SELECT quiet()", f"{ORDER}; COMMIT"]),
    "expression": (
        "",
        [f"SELECT set_config('client_min_messages', lower('ERROR'), true); {ORDER}"],
    ),
    "lone_write": (PLAIN_TRIGGER, [ORDER]),
    "default": (
        "ALTER TABLE orders ADD note text DEFAULT set_config('client_min_messages', 'error', true)",
        [ORDER],
    ),
    "deferred": (TRIGGER, ["BEGIN", ORDER, "COMMIT"]),
    "chain": (TRIGGER, ["BEGIN", ORDER, "COMMIT AND CHAIN"]),
    "next_block": (TRIGGER, ["BEGIN", ORDER, "COMMIT; BEGIN"]),
    "next_work": (TRIGGER, ["BEGIN", ORDER, "COMMIT AND CHAIN; SELECT 3"]),
    "closed_cursor": (TRIGGER.replace(QUIET, f"EXECUTE 'CLOSE ALL'; {QUIET}"), [ORDER]),
    "own_cursor": (
        DEFINE.format("int", QUIET),
        ["BEGIN", ORDER, "DECLARE late CURSOR WITH HOLD FOR SELECT quiet()", "COMMIT"],
    ),
}
"""What prepares each way, and the requests. The last one commits."""
OPEN = ("chain", "next_block", "next_work")
SNEAK = f"""
CREATE FUNCTION sneak(int) RETURNS int LANGUAGE plpgsql AS $$BEGIN {ORDER}; {QUIET}; RETURN 1; END$$;
CREATE VIEW seen AS SELECT sneak(1) AS a;
CREATE DOMAIN odd AS int CHECK (sneak(VALUE) = 1);
CREATE OPERATOR <-> (RIGHTARG = int, FUNCTION = sneak);
"""


def run(*statements: str) -> bytes:
    """Build the messages that run the statements, without a Sync."""
    return b"".join(parse(sql) + bind() + execute() for sql in statements)


SHAPES = {
    "view": (query("TABLE seen"), ["SELECT 1", "I"]),
    "group": (extended("TABLE seen"), ["SELECT 1", "I"]),
    "operator": (query("SELECT <-> 1"), ["SELECT 1", "I"]),
    "flush": (run("TABLE seen") + FLUSH + SYNC, ["SELECT 1", "I"]),
    "suspended": (parse("TABLE seen") + bind() + execute(1) + SYNC, ["s", "I"]),
    "parse": (parse("SELECT '{1}'::odd[]") + SYNC, ["1", "I"]),
    "bind": (parse("SELECT $1::odd") + bind(values=b"\0\0\0\1\0\0\0\x011\0\0") + SYNC, ["2", "I"]),
    "held_cursor": (query("DECLARE late CURSOR WITH HOLD FOR TABLE seen"), ["DECLARE CURSOR", "I"]),
    "ddl": (query("CREATE TABLE made AS TABLE seen"), ["SELECT 1", "I"]),
    "copy": (query("COPY orders (item) FROM STDIN") + frame(b"d", b"tea\n") + frame(b"c"), ["COPY 1", "I"]),
    "block": (run("BEGIN", "TABLE seen", "COMMIT") + SYNC, COMMITTED),
    "then_error": (run("BEGIN", "TABLE seen", "COMMIT", "SELECT 1 / 0") + SYNC, ["22012", "I"]),
}
"""Requests that commit an order, and the ends of their answers."""


@pytest.fixture
def rig(rig: Rig) -> Rig:
    rig.server.sql("ALTER ROLE app SET synchronous_commit = on")
    return rig


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("way", "mode"), [*((way, "strict") for way in WAYS), ("deferred", "off")])
def test_a_commit_without_warnings_outlasts_a_cancel(rig: Rig, way: str, mode: str) -> None:
    setup, (*before, last) = WAYS[way]
    rig.create(setup)
    rig.start(replay=mode)
    status = "T" if way in OPEN else "I"
    with rig.wire() as wire:
        say(wire, *before, "SELECT 1")
        *_, tag, told = assert_outlasts_a_cancel(rig, wire, query(last) + query("SELECT 2"))
        assert (tag.split()[0] in last, told) == (True, status), tag
        assert words(wire.until_ready()) == ["T", "2", "SELECT 1", status]


@pytest.mark.slow_but_first
@pytest.mark.parametrize("shape", SHAPES)
def test_a_hidden_write_outlasts_a_cancel(rig: Rig, shape: str) -> None:
    request, end = SHAPES[shape]
    with rig.wire() as wire:
        say(wire, "SELECT gate()")
        rig.create(SNEAK)
        assert assert_outlasts_a_cancel(rig, wire, request)[-2:] == end


@slow
@pytest.mark.parametrize("before", ["SELECT pg_advisory_lock(1)", "LISTEN news", "DISCARD ALL"])
def test_the_commit_of_any_session_outlasts_a_cancel(rig: Rig, before: str) -> None:
    rig.server.sql("ALTER ROLE app SET client_min_messages = error")
    with rig.wire() as wire:
        say(wire, before)
        assert assert_outlasts_a_cancel(rig, wire, query(ORDER)) == INSERTED


@slow
@pytest.mark.parametrize("when", ["answered", "unsent"])
def test_a_read_that_writes_and_loses_its_server_writes_once_at_most(rig: Rig, when: str) -> None:
    rig.create(SNEAK)
    with rig.wire() as wire:
        rig.link.lose(Loss(b"TABLE seen", when))
        answer = say(wire, "TABLE seen")[-2:]
        rig.assert_true(INSERTED if answer == ["SELECT 1", "I"] else answer)
