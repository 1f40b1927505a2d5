"""A key, a row or a table that a statement has locked by the way gets no second holder."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from flightmode.config.proxy import Proxy
from flightmode.model import replication_origins
from tests.integration.proxy.frames import query
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import COMMITTED, ON_15_AND_18, ORDER, REFUSED, Rig, cluster, say
from tests.integration.proxy.replay.test_mark_wait import WAITS, locked
from tests.wait import until_blocking

pytestmark = [pytest.mark.integration, ON_15_AND_18]
slow = pytest.mark.slow

TABLES = """
CREATE TABLE mutex (id int PRIMARY KEY, n int); INSERT INTO mutex VALUES (1, 0), (2, 0);
CREATE TABLE child (id int REFERENCES mutex);
CREATE TABLE spans (span int4range, EXCLUDE USING gist (span WITH &&));
CREATE TABLE drawn (a serial UNIQUE, b bigserial UNIQUE, c uuid UNIQUE DEFAULT gen_random_uuid(),
  d int REFERENCES mutex INITIALLY DEFERRED, n int);
CREATE TABLE named (id serial PRIMARY KEY, name text); CREATE UNIQUE INDEX ON named (lower(name));
CREATE TABLE plain (n int);
CREATE FUNCTION enter() RETURNS trigger LANGUAGE plpgsql AS
  $$BEGIN INSERT INTO mutex VALUES (3); RETURN NULL; END$$;
CREATE TRIGGER enter AFTER INSERT ON plain EXECUTE FUNCTION enter();
CREATE FUNCTION exclude() RETURNS void LANGUAGE plpgsql AS $$BEGIN LOCK orders IN SHARE MODE; END$$
"""
TOUCH = "UPDATE mutex SET n = n + 1 WHERE id = 1"
KEYS = {
    "unique": ("INSERT INTO mutex VALUES (3)", ""),
    "exclusion": ("INSERT INTO spans (span) VALUES ('[1,5)')", ""),
    "expression": ("INSERT INTO named (name) VALUES ('a')", ""),
    "given": ("INSERT INTO drawn (a) VALUES (7)", ""),
    "update": ("UPDATE mutex SET id = 3 WHERE id = 1", "INSERT INTO mutex VALUES (3)"),
    "delete": ("DELETE FROM mutex", "INSERT INTO mutex VALUES (1) ON CONFLICT DO NOTHING"),
    "trigger": ("INSERT INTO plain (n) VALUES (1)", ""),
    "foreign": ("INSERT INTO child (id) VALUES (1)", "SELECT FROM mutex FOR UPDATE"),
}
"""The statement of the first holder, and that of the second if it differs."""
ERASED_HOLDER = ("BEGIN", TOUCH, "ROLLBACK", "VACUUM (FREEZE, TRUNCATE off) mutex")
LOCK = "LOCK orders IN SHARE MODE"
TABLE_LOCKS = {
    "lock": ["BEGIN", LOCK, "ROLLBACK"],
    "one_query": [f"BEGIN; {LOCK}; COMMIT"],
    "with_its_end": ["BEGIN", f"{LOCK}; COMMIT"],
    "read_only": ["BEGIN READ ONLY", LOCK, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", "END"],
    "function": ["SELECT exclude()"],
    "ddl": ["BEGIN", "CREATE INDEX ON orders (item)", "ROLLBACK"],
}


@pytest.fixture
def rig(rig: Rig) -> Rig:
    rig.create(TABLES)
    return rig


def lose_commit(rig: Rig, *others: str) -> str:
    """Plan that the server is lost before the COMMIT reaches it, and that others then run."""
    rig.link.lose(Loss(b"COMMIT", "unsent", lambda: rig.lose_backends(*others)))
    return "COMMIT"


@pytest.mark.parametrize("kind", [each if each == "unique" else pytest.param(each, marks=slow) for each in KEYS])
def test_a_key_has_no_second_holder(rig: Rig, kind: str) -> None:
    first, second = KEYS[kind]
    with rig.wire() as wire:
        say(wire, "BEGIN", first)
        assert say(wire, lose_commit(rig, "BEGIN", second or first, "ROLLBACK")) == REFUSED


@slow
def test_a_key_is_taken_again_if_nobody_else_has_written(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", KEYS["unique"][0])
        assert say(wire, lose_commit(rig, "TABLE mutex")) == COMMITTED


@pytest.mark.parametrize(
    ("first", "in_the_gap", "answer"),
    [
        (ORDER, ("BEGIN", LOCK, "COMMIT"), "40001"),
        pytest.param(TOUCH, ERASED_HOLDER, "40001", marks=slow),
        pytest.param("TABLE orders", ("BEGIN", "LOCK orders", "ROLLBACK"), "40001", marks=slow),
        ("TABLE orders", ("BEGIN", LOCK, "COMMIT"), "INSERT 0 1"),
    ],
    ids=["share_lock", "erased", "exclusive_lock", "read"],
)
def test_by_default_a_direct_connection_is_no_second_holder(
    rig: Rig, first: str, in_the_gap: tuple[str, ...], answer: str
) -> None:
    """Its LOCK sets no mark."""
    rig.start(replay=Proxy().replay)
    with rig.wire() as wire:
        say(wire, "BEGIN", first)
        rig.link.lose(Loss(b"INSERT INTO plain", "unsent", lambda: rig.lose_backends(*in_the_gap)))
        assert say(wire, "INSERT INTO plain VALUES (1)")[0] == answer


@slow
def test_a_policy_that_locks_rows_is_a_lock(rig: Rig) -> None:
    rig.create("CREATE POLICY held ON plain USING (EXISTS (SELECT FROM mutex FOR SHARE))")
    with rig.wire() as wire:
        say(wire, "BEGIN", "TABLE plain", ORDER)
        assert say(wire, lose_commit(rig)) == REFUSED


@slow
def test_by_default_a_statement_without_an_answer_runs_again_on_a_busy_server(rig: Rig) -> None:
    rig.start(replay=Proxy().replay)
    with rig.wire() as wire:
        say(wire, "BEGIN")
        rig.link.lose(Loss(b"INSERT INTO orders", "unsent", lambda: rig.lose_backends(TOUCH)))
        assert say(wire, ORDER, "COMMIT") == COMMITTED


def test_a_key_that_the_server_draws_is_no_lock(rig: Rig) -> None:
    writes = ("INSERT INTO drawn (d, n) VALUES (2, 1)", ORDER)
    with rig.wire() as wire:
        say(wire, "BEGIN", *writes, TOUCH)
        assert say(wire, lose_commit(rig, *writes)) == COMMITTED


@pytest.mark.parametrize("kind", [each if each == "lock" else pytest.param(each, marks=slow) for each in TABLE_LOCKS])
def test_a_table_has_no_second_holder(rig: Rig, kind: str) -> None:
    with rig.wire() as first, rig.wire() as second:
        say(first, "BEGIN", ORDER)

        def lock_in_the_gap() -> None:
            rig.lose_backends()
            assert say(second, *TABLE_LOCKS[kind])[-1] == "I"

        rig.link.lose(Loss(b"COMMIT", "unsent", lock_in_the_gap))
        assert say(first, "COMMIT") == REFUSED


@pytest.mark.parametrize(
    ("mode", "requests"),
    [
        ("strict", [f"{LOCK}; COMMIT"]),
        pytest.param("full", [LOCK, "COMMIT"], marks=slow),
        pytest.param("full", ["SELECT repeat('x', 2000000)", LOCK, "COMMIT"], marks=slow),
    ],
    ids=["with_its_end", "alone", "too_large"],
)
def test_a_pool_without_replay_sets_the_mark_before_the_end(rig: Rig, mode: str, requests: list[str]) -> None:
    """While the mark waits, the block has not committed. So its lock is not free yet."""
    rig.start(replay=mode, users={"app": {"replay": "off"}})
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, *requests[:-1])
        with locked(rig):
            wire.send(query(requests[-1]))
            rig.until_backends(WAITS)
            assert rig.orders() == 0
        assert "E" not in dict(wire.until_ready())
    assert rig.value("SELECT flightmode_find_table_lock() >= xmin::text::numeric FROM orders")


def test_no_block_is_replayed_while_no_mark_can_be_set(rig: Rig) -> None:
    """A server of an older proxy may still have the origin of the marks."""
    with rig.server.connect() as older, rig.wire() as wire:
        older.execute("SELECT pg_replication_origin_session_setup(%s)", (replication_origins.TABLE_LOCKS,))
        say(wire, "BEGIN", LOCK, "COMMIT", "BEGIN", ORDER)
        assert say(wire, lose_commit(rig)) == REFUSED
        older.execute("SELECT pg_replication_origin_session_reset()")


def test_vacuum_hides_no_second_holder(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", TOUCH)
        assert say(wire, lose_commit(rig, *ERASED_HOLDER)) == REFUSED


@slow
def test_an_earlier_table_lock_forbids_no_replay(rig: Rig) -> None:
    rig.start(pool_size=1)
    with rig.wire() as wire:
        say(wire, f"BEGIN; {LOCK}; COMMIT", "BEGIN", ORDER)
        assert say(wire, lose_commit(rig)) == COMMITTED


@slow
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
@pytest.mark.parametrize("ddl", ["ALTER TABLE orders ALTER run SET DEFAULT 1", "TRUNCATE orders"])
def test_ddl_past_the_proxy_is_noticed(rig: Rig, ddl: str, end: str) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        assert say(wire, lose_commit(rig, "BEGIN", ddl, end)) == REFUSED


def test_a_commit_from_a_lagging_clock_is_noticed(rig: Rig) -> None:
    late = "SELECT flightmode_take_origin(), flightmode_set_token('0/1', now() - interval '1 day')"
    with rig.wire() as wire:
        say(wire, "BEGIN", TOUCH)
        assert say(wire, lose_commit(rig, late, TOUCH)) == REFUSED


@slow
def test_a_lone_write_that_was_waiting_is_noticed(rig: Rig) -> None:
    """Its token is older than the holder's last answer."""
    with rig.wire() as holder, rig.wire() as waiter:
        say(holder, "BEGIN", TOUCH)
        waiter.send(query("UPDATE mutex SET n = 7 WHERE id = 1"))
        rig.until_backends("wait_event_type = 'Lock'")

        def let_the_waiter_commit() -> None:
            rig.terminate("state = 'idle in transaction'")
            waiter.until_ready()

        rig.link.lose(Loss(b"SELECT 7", "unsent", let_the_waiter_commit))
        assert say(holder, "SELECT 7")[0] == "40001"


@contextmanager
def start_pair(major: str) -> Iterator[Rig]:
    with cluster(major, "fra") as rig:
        rig.create(TABLES)
        yield rig


@slow
def test_a_second_holder_with_the_lost_id_is_noticed(major: str) -> None:
    with start_pair(major) as rig, rig.wire() as wire:
        standby = rig.servers[1]
        rig.replicate(standby)
        standby.promote()
        until_blocking(lambda: not standby.in_recovery, "the standby is promoted")
        say(wire, "BEGIN", TOUCH)
        lost = rig.value("SELECT xmax::text FROM mutex WHERE id = 1")
        rig.proxy.no_primary()
        rig.server.kill()
        rig.server = standby
        rig.create("BEGIN", TOUCH, "ROLLBACK")
        assert rig.value("SELECT xmax::text FROM mutex WHERE id = 1") == lost
        rig.proxy.primary(standby.name)
        assert say(wire, "COMMIT") == REFUSED


@slow
def test_another_role_cannot_hide_a_second_holder_by_repeating_its_lost_commit(major: str) -> None:
    """The same ID with the same time on both servers would prove that no lower ID was given out again."""

    def commit_as_other() -> object:
        with rig.server.connect(user="other") as direct:
            direct.execute("SELECT flightmode_take_origin()")
            direct.execute("SELECT flightmode_set_token('0/1', '2020-01-01'), pg_current_xact_id()")
            return direct.execute("SELECT xid, timestamp FROM pg_last_committed_xact()").fetchall()

    with start_pair(major) as rig, rig.wire() as wire, rig.wire() as onlooker:
        standby = rig.servers[1]
        rig.replicate(standby)
        standby.promote()
        until_blocking(lambda: not standby.in_recovery, "the standby is promoted")
        say(wire, "BEGIN", TOUCH)
        lost = commit_as_other()
        say(onlooker, "BEGIN", ORDER, "ROLLBACK")
        rig.proxy.no_primary()
        rig.server.kill()
        rig.server = standby
        rig.create("BEGIN", TOUCH, "ROLLBACK")
        assert commit_as_other() == lost
        rig.proxy.primary(standby.name)
        assert say(wire, "COMMIT") == REFUSED


@slow
def test_vacuum_on_the_new_primary_hides_no_second_holder(major: str) -> None:
    with start_pair(major) as rig, rig.wire() as wire, rig.wire() as other:
        say(wire, "BEGIN", TOUCH)
        say(other, ORDER, "BEGIN", ORDER, "COMMIT")
        standby = rig.servers[1]
        rig.replicate(standby)
        rig.proxy.no_primary()
        rig.server.kill()
        rig.promote(standby)
        rig.create(*ERASED_HOLDER)
        assert rig.value("SELECT xmax::text FROM mutex WHERE id = 1") == "0"
        rig.proxy.primary(standby.name)
        assert say(wire, "COMMIT") == REFUSED


@slow
def test_a_later_commit_proves_that_the_lost_id_was_not_given_out_again(major: str) -> None:
    with start_pair(major) as rig, rig.wire() as wire, rig.wire() as other:
        say(wire, "BEGIN", TOUCH)
        say(other, ORDER, "BEGIN", ORDER, "COMMIT")
        rig.fail_over(rig.servers[1])
        assert say(wire, "COMMIT") == COMMITTED
