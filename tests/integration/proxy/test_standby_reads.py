"""Reads from standbys, as docs/how-to/applications.md describes them.

The two servers are real. The tests write the topology updates.
"""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

import psycopg
import pytest
from psycopg import errors

from bench.harness.postgres_servers import HOST, Server
from bench.pooling.proxy_peers import Flightmode, Front
from tests.integration.proxy.stage import PATIENT, Console, reloaded
from tests.integration.server_dirs import room
from tests.wait import WAIT_S, until_blocking

pytestmark = pytest.mark.integration


@dataclass
class Pair:
    """The primary `ams`, its standby `fra`, and a proxy."""

    proxy: Flightmode
    ams: Server
    fra: Server

    def connect(self, *words: str) -> psycopg.Connection[tuple[Any, ...]]:
        options = " ".join(f"-c flightmode.{word}" for word in words)
        return psycopg.connect(
            host=HOST,
            port=self.proxy.port,
            user="postgres",
            dbname="postgres",
            options=options,
            autocommit=True,
            connect_timeout=WAIT_S,
        )

    def news(self, primary: str | None, **lag_s: float) -> None:
        """Send a topology update with the lag of each standby, and wait until the proxy has it."""
        self.proxy.revision += 1
        standbys = [{"node": node, "lag_bytes": 0, "lag_s": lag, "replayed": "0/0"} for node, lag in lag_s.items()]
        news = {"term": self.proxy.term, "revision": self.proxy.revision, "primary": primary}
        assert self.proxy.process is not None
        assert self.proxy.process.stdin is not None
        self.proxy.process.stdin.write(json.dumps(news | {"standbys": standbys}).encode() + b"\n")
        self.proxy.process.stdin.flush()
        until_blocking(self._revision, "the proxy has the update", equals=self.proxy.revision)

    def _revision(self) -> object:
        with psycopg.connect(
            host=HOST, port=self.proxy.port, user="admin", dbname="flightmode", autocommit=True
        ) as connection:
            return Console(connection).one("SHOW TOPOLOGY", node="ams")["revision"]


@pytest.fixture(scope="module")
def made() -> Iterator[Pair]:
    with room("fm-reads-") as base, ExitStack() as stack:
        ams, fra = Server(base, "ams"), Server(base, "fra")
        for server in (ams, fra):
            stack.callback(server.kill)
        ams.create()
        ams.start()
        ams.sql("CREATE TABLE told (word text)")
        fra.copy(ams)
        fra.start()
        front = Front(base, {"ams": ams.port, "fra": fra.port}, "ams", secrets={"postgres": "any"})
        # After a login to the standby has timed out, readers would go to the primary.
        proxy = Flightmode(front, times=PATIENT | {"server_connect_s": WAIT_S})
        stack.callback(proxy.stop)
        proxy.start()
        yield Pair(proxy, ams, fra)


@pytest.fixture
def pair(made: Pair) -> Pair:
    """The standby is up to date when a test begins."""
    made.proxy.term += 1
    made.news("ams", fra=0.0)
    with made.connect("target=standby") as client:
        until_blocking(lambda: is_at_standby(client), "the standby serves")
    return made


def is_at_standby(client: psycopg.Connection[tuple[Any, ...]]) -> bool:
    row = client.execute("SELECT pg_is_in_recovery()").fetchone()
    assert row is not None
    return bool(row[0])


def has_lock(server: Server, granted: bool) -> bool:
    """Whether a session holds a lock on the table, or waits for one if `granted` is false."""
    with server.connect() as client:
        found = client.execute("SELECT FROM pg_locks WHERE relation = 'told'::regclass AND granted = %s", (granted,))
        return found.rowcount > 0


def test_who_asks_for_a_standby_reads_there_and_everybody_else_at_the_primary(pair: Pair):
    with pair.connect("target=standby") as reader, pair.connect() as writer:
        assert [is_at_standby(reader) for _ in range(5)] == [True] * 5
        assert [is_at_standby(writer) for _ in range(5)] == [False] * 5
        with pytest.raises(errors.ReadOnlySqlTransaction):
            reader.execute("INSERT INTO told VALUES ('at a standby')")
        writer.execute("INSERT INTO told VALUES ('at the primary')")


def test_data_older_than_asked_for_are_read_at_the_primary(pair: Pair):
    with (
        pair.connect("target=standby") as usual,
        pair.connect("target=standby", "max_lag_s=60") as patient,
    ):
        pair.news("ams", fra=30.0)
        until_blocking(lambda: not is_at_standby(usual), "ten seconds is the bound")
        assert is_at_standby(patient)
        pair.news("ams", fra=1.0)
        until_blocking(lambda: is_at_standby(usual), "it is back at the standby")


def test_without_a_standby_the_primary_serves(pair: Pair):
    with pair.connect("target=standby") as reader:
        pair.news("ams")
        until_blocking(lambda: not is_at_standby(reader), "there is none")


@pytest.mark.slow
def test_a_standby_that_only_this_machine_does_not_reach_is_done_without(pair: Pair):
    """The topology lists the standby as healthy all the time."""
    with pair.connect("target=standby") as reader:
        assert is_at_standby(reader)
        pair.fra.kill()
        try:
            assert [is_at_standby(reader) for _ in range(5)] == [False] * 5
            with pair.connect("target=standby") as another:
                assert not is_at_standby(another)
        finally:
            pair.fra.start()
        until_blocking(lambda: is_at_standby(reader), "it is back at the standby")


@pytest.mark.slow
def test_what_a_standby_that_leaves_has_not_answered_is_answered_by_the_primary(pair: Pair):
    read = "SELECT pg_is_in_recovery(), count(*) >= 0 FROM told"
    with (
        ThreadPoolExecutor(1) as aside,
        pair.connect("target=standby") as reader,
        pair.ams.connect() as other,
    ):
        with other.transaction():
            other.execute("LOCK TABLE told IN ACCESS EXCLUSIVE MODE")
            # Without a commit, nothing else would flush the lock's WAL record.
            pair.ams.sql("SELECT pg_switch_wal()")
            until_blocking(lambda: has_lock(pair.fra, granted=True), "the standby has the lock too")
            answer = aside.submit(reader.execute, read)
            until_blocking(lambda: has_lock(pair.fra, granted=False), "it waits at the standby")
            pair.news("ams")
            until_blocking(lambda: has_lock(pair.ams, granted=False), "it waits at the primary")
        assert answer.result(timeout=WAIT_S).fetchone() == (False, True)


@pytest.mark.slow
def test_old_data_are_given_without_a_primary_to_who_takes_them_and_are_named(pair: Pair):
    with (
        pair.connect("target=standby", "stale_ok=on") as takes,
        pair.connect("target=standby") as other,
    ):
        said: list[str] = []
        takes.add_notice_handler(lambda notice: said.append(notice.message_primary or ""))
        pair.news(None, fra=42.0)
        with (
            reloaded(pair.proxy, times={"hold_for_s": 1.0}),
            pytest.raises(errors.CannotConnectNow),
        ):
            is_at_standby(other)
        assert is_at_standby(takes)
        assert said == ["there is no primary: the data are 42.0 s old"]
        pair.news("ams", fra=0.0)
        until_blocking(lambda: is_at_standby(other), "it is served as before")
