"""A commit that no standby has confirmed is no success, whatever has turned its warning off."""

from collections.abc import Iterator

import pytest

from tests.integration.proxy.frames import SYNC, bind, execute, parse, query, words
from tests.integration.proxy.replay.rig import ORDER, Rig, say
from tests.wait import until_blocking

pytestmark = pytest.mark.integration
slow = pytest.mark.slow

QUIET = "SET LOCAL client_min_messages = error"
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
}
"""What prepares each way, and the requests. The last one commits."""
FAST = ("do", "chain")
OPEN = ("chain", "next_block")
WAITS = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


@pytest.fixture
def rig(rig: Rig) -> Iterator[Rig]:
    rig.server.sql("ALTER ROLE app SET synchronous_commit = on")
    yield rig
    await_standbys(rig, "")


def await_standbys(rig: Rig, names: str) -> None:
    """Commits use the value that the checkpointer has read, and it reloads before a checkpoint."""
    rig.server.sql(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
    rig.server.sql("SELECT pg_reload_conf()")
    until_blocking(lambda: rig.value("SHOW synchronous_standby_names") == names, "it is reloaded")
    rig.server.sql("CHECKPOINT")


@pytest.mark.parametrize(
    ("way", "mode"),
    [
        *((way, "full") for way in FAST),
        *(pytest.param(way, "full", marks=slow) for way in WAYS if way not in FAST),
        *(pytest.param(way, "off", marks=slow) for way in WAYS),
    ],
)
def test_a_cancelled_wait_for_the_standby_is_no_success(rig: Rig, way: str, mode: str) -> None:
    setup, (*before, last) = WAYS[way]
    rig.create(setup)
    rig.start(replay=mode)
    status = "T" if way in OPEN else "I"
    with rig.wire() as wire:
        say(wire, *before, "SELECT 1")
        await_standbys(rig, "nobody")
        wire.send(query(last), query("SELECT 2"))
        until_blocking(lambda: rig.rows(WAITS), "the commit waits")
        if way in FAST:
            # This ends the proxy's own commit at once. Otherwise the proxy gives it up.
            until_blocking(lambda: rig.rows(f"{WAITS} AND query ~ 'emit_message'"), "it waits")
        assert words(wire.until_ready())[-2:] == ["08007", status]
        assert words(wire.until_ready())[-2:] == ["SELECT 1", status]


@slow
@pytest.mark.parametrize("way", WAYS)
def test_a_confirmed_commit_is_a_success(rig: Rig, way: str) -> None:
    setup, requests = WAYS[way]
    rig.create(setup)
    with rig.wire() as wire:
        answer = say(wire, *requests)
    assert ("08007" not in answer, answer[-1] == "T", rig.orders()) == (True, way in OPEN, 1)


def test_the_next_block_keeps_its_modes_and_has_no_snapshot(rig: Rig) -> None:
    rig.create(TRIGGER)
    with rig.connect() as client:
        for sql in ("BEGIN ISOLATION LEVEL REPEATABLE READ", ORDER, "COMMIT AND CHAIN"):
            client.execute(sql.encode())
        rig.create(ORDER)
        seen = client.execute("SELECT count(*), current_setting('transaction_isolation') FROM orders")
        assert seen.fetchall() == [(2, "repeatable read")]


@slow
def test_a_commit_that_the_proxy_cannot_confirm_is_no_success(rig: Rig) -> None:
    rig.create(TRIGGER)
    with rig.wire() as wire:
        assert say(wire, "BEGIN", ORDER, f"COMMIT AND CHAIN; {ORDER}")[-2:] == ["08007", "T"]


@pytest.mark.parametrize("is_new", [False, pytest.param(True, marks=slow)])
def test_a_deferred_trigger_runs_after_the_token(rig: Rig, *, is_new: bool) -> None:
    """Only a COMMIT without a request behind it gets a token."""
    function, trigger = TRIGGER.split("; CREATE ")
    rig.create(function if is_new else TRIGGER)
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "COMMIT", *[f"CREATE {trigger}"] * is_new, "BEGIN", ORDER)
        await_standbys(rig, "nobody")
        wire.send(query("COMMIT"))
        until_blocking(lambda: rig.rows(WAITS), "the commit waits")
        until_blocking(lambda: rig.rows(f"{WAITS} AND query ~ 'emit_message'"), "it waits")
        assert words(wire.until_ready())[-2:] == ["08007", "I"]


@pytest.mark.parametrize(
    ("mode", "requests"),
    [
        ("full", ["BEGIN", ORDER, "COMMIT"]),
        pytest.param("full", [ORDER], marks=slow),
        pytest.param("off", [ORDER], marks=slow),
        pytest.param("off", ["BEGIN", ORDER, "COMMIT AND CHAIN"], marks=slow),
    ],
)
def test_a_trigger_from_another_connection_hides_nothing(rig: Rig, mode: str, requests: list[str]) -> None:
    *before, last = requests
    rig.start(replay=mode)
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "COMMIT")
        rig.create(TRIGGER)
        say(wire, "SELECT 1", *before)
        await_standbys(rig, "nobody")
        wire.send(query(last))
        is_late = "clock_timestamp() > query_start + '300 ms'"
        until_blocking(lambda: rig.rows(f"{WAITS} AND {is_late}"), "the commit waits")
        until_blocking(lambda: rig.rows(f"{WAITS} AND query ~ 'emit_message'"), "it waits")
        assert words(wire.until_ready())[-2] == "08007"


@pytest.mark.parametrize(
    ("mode", "behind"),
    [
        ("full", []),
        pytest.param("full", ["SELECT 2"], marks=slow),
        pytest.param("off", [], marks=slow),
        pytest.param("off", ["SELECT 2"], marks=slow),
    ],
)
def test_a_computed_name_hides_nothing(rig: Rig, mode: str, behind: list[str]) -> None:
    """No reading of the catalog could find this."""
    level = "set_config(reverse('segassem_nim_tneilc'), 'error', true)"
    rig.start(replay=mode)
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "COMMIT")
        rig.create(f"ALTER TABLE orders ADD note text DEFAULT {level}")
        await_standbys(rig, "nobody")
        wire.send(*map(query, [ORDER, *behind]))
        is_late = "clock_timestamp() > query_start + '300 ms'"
        until_blocking(lambda: rig.rows(f"{WAITS} AND {is_late}"), "the commit waits")
        until_blocking(lambda: rig.rows(f"{WAITS} AND query ~ 'emit_message'"), "it waits")
        assert words(wire.until_ready())[-2] == "08007"


def test_a_slow_write_is_a_success(rig: Rig) -> None:
    with rig.wire() as wire:
        assert say(wire, f"{ORDER} RETURNING pg_sleep(0.3)")[-2:] == ["INSERT 0 1", "I"]
    assert rig.orders() == 1


@slow
def test_a_group_that_has_begun_goes_on_behind_a_slow_commit(rig: Rig) -> None:
    rig.start(replay="off")
    waits = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    with rig.wire() as wire:
        wire.send(query(f"{ORDER} RETURNING pg_sleep(1)"), parse("SELECT 2"))
        is_late = "clock_timestamp() > query_start + '300 ms'"
        until_blocking(lambda: rig.rows(f"{waits} AND {is_late}"), "the write is slow")
        wire.send(bind(), execute(), SYNC)
        assert words(wire.until_ready())[-2:] == ["INSERT 0 1", "I"]
        assert words(wire.until_ready())[-2:] == ["SELECT 1", "I"]
