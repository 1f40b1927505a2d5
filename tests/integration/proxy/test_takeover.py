"""A new proxy takes over from an old one, and the clients notice nothing.

Both data paths run in this process, and exchange the real messages of `flightmode.proxy.process_takeover_protocol`.
`test_operation` tests the same with separate processes.
"""

import json
import os
import socket
import threading
from pathlib import Path
from typing import Any

import psycopg
import pytest

from flightmode import _native
from flightmode.errors import TakeOverFailed
from flightmode.proxy.process_takeover_protocol import (
    TakeoverReceiver,
    TakeoverSender,
    listen_for_successor,
    takeover_socket_path,
)
from tests.integration.live_cluster import needs_servers
from tests.integration.proxy.takeover_setup import count, hall, hand_over
from tests.wait import NEVER_S, WAIT_S, until_blocking

pytestmark = [
    pytest.mark.integration,
    needs_servers,
]


@pytest.mark.slow
def test_who_stays_at_the_oldest_goes_over_through_the_one_between():
    """The middle proxy must stay until the oldest is done.

    Otherwise the oldest would think that its successor has died, and accept clients again.
    """
    with hall(shards=2) as here:
        oldest = here.proxy()
        stays, goes = here.connect(), here.connect()
        stays.execute("BEGIN")
        first = hand_over(here, oldest)
        until_blocking(lambda: clients_of(first.new), "one went over", equals=1)
        second = hand_over(here, first.new, first)
        until_blocking(lambda: clients_of(second.new), "it went on", equals=1)
        assert len(second.heir.sockets) == len(first.heir.sockets)
        assert not second.done()
        stays.execute("COMMIT")
        until_blocking(lambda: first.done() and second.done(), "both are done")
        until_clients({oldest: 0, first.new: 0, second.new: 2})
        assert [each.execute("SELECT 1").fetchone() for each in (stays, goes)] == [(1,), (1,)]


def clients_of(proxy: _native.Proxy) -> int:
    pools = json.loads(proxy.stats())["pools"]
    states = ("clients_active", "clients_idle", "clients_waiting")
    return sum(pool[state] for pool in pools for state in states)


def until_clients(counts: dict[_native.Proxy, int]) -> None:
    """Wait for these numbers of clients. The statistics leave out a shard that answers late."""
    until_blocking(lambda: {each: clients_of(each) for each in counts}, "they moved", equals=counts)


def servers_of(proxy: _native.Proxy) -> int:
    return sum(int(pool["servers_idle"]) for pool in json.loads(proxy.stats())["pools"])


@pytest.mark.slow_but_first
@pytest.mark.parametrize("shards", [1, 3])
def test_clients_go_over_with_all_that_they_have(shards: int):
    with hall(shards) as here:
        old = here.proxy()
        idle = [here.connect() for _ in range(30)]
        for number, client in enumerate(idle):
            client.execute(f"SET application_name = 'n{number}'".encode())
            for _ in range(3):
                client.execute("SELECT %s::int + 1", (number,), prepare=True)
        handing = hand_over(here, old)
        until_blocking(handing.done, "it is done")
        until_clients({old: 0, handing.new: 30})
        old.stop()
        for number, client in enumerate(idle):
            assert client.execute("SHOW application_name").fetchone() == (f"n{number}",)
            cursor = client.execute("SELECT %s::int + 1", (number,), prepare=True)
            assert cursor.fetchone() == (number + 1,)
            assert client.pgconn.parameter_status(b"application_name") == f"n{number}".encode()
        assert here.connect().execute("SELECT 1").fetchone() == (1,)


@pytest.mark.slow
def test_who_is_in_a_transaction_ends_it_where_it_began_and_follows():
    with hall() as here:
        old = here.proxy()
        busy, waits = here.connect(), here.connect()
        busy.execute("CREATE TABLE kept (n int)")
        busy.execute("BEGIN")
        busy.execute("INSERT INTO kept VALUES (1)")
        handing = hand_over(here, old)
        until_blocking(lambda: handing.giver.given, "the other went", equals=1)
        assert waits.execute("SELECT count(*) FROM kept").fetchone() == (0,)
        assert not handing.done()
        busy.execute("INSERT INTO kept VALUES (2)")
        busy.execute("COMMIT")
        until_blocking(handing.done, "it is done")
        assert busy.execute("SELECT count(*) FROM kept").fetchone() == (2,)
        until_clients({handing.new: 2})


@pytest.mark.slow
def test_a_statement_can_be_cancelled_on_both_sides_of_it():
    with hall() as here:
        old = here.proxy()
        stays, goes = here.connect(), here.connect()
        stays.execute("BEGIN")
        handing = hand_over(here, old)
        until_blocking(lambda: handing.giver.given, "one went", equals=1)
        for client in (goes, stays):
            asleep = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"

            def strike(client: psycopg.Connection[Any] = client, asleep: str = asleep) -> None:
                until_blocking(lambda: count(here, asleep), "it sleeps", equals=1)
                client.cancel_safe(timeout=WAIT_S)
                for each in json.loads(handing.new.events(1)):
                    if each["event"] == "cancel_unknown":
                        handing.heir.forward_cancel(each["client"], each["secret"])

            striker = threading.Thread(target=strike)
            striker.start()
            with pytest.raises(psycopg.errors.QueryCanceled):
                client.execute("SELECT pg_sleep(600)")
            striker.join()
        stays.execute("ROLLBACK")
        until_blocking(handing.done, "it is done")


@pytest.mark.slow
def test_a_client_of_tls_keeps_its_connection_through_the_process_that_has_it():
    with hall() as here:
        old = here.proxy()
        client = here.connect(sslmode="require")
        client.execute("SELECT 1")
        handing = hand_over(here, old)
        until_blocking(lambda: clients_of(handing.new), "it went", equals=1)
        assert clients_of(old) == 0
        for _ in range(3):
            row = client.execute("SELECT repeat('x', 300000)").fetchone()
            assert row is not None
            assert len(row[0]) == 300_000
        assert not handing.done(), "its bytes go through the old one"
        until_blocking(lambda: servers_of(old), "it needs no server any more", equals=0)
        client.close()
        until_blocking(handing.done, "it is done")


@pytest.mark.slow
def test_a_stop_of_both_lets_a_client_of_tls_end_its_transaction():
    """systemd stops both proxies. The old one has no client left, but relays this one's bytes."""
    with hall() as here:
        old = here.proxy()
        client = here.connect(sslmode="require")
        handing = hand_over(here, old)
        until_blocking(lambda: clients_of(handing.new), "it went", equals=1)
        client.execute("BEGIN")
        handing.giver.link.shutdown(socket.SHUT_RDWR)
        handing.threads[0].join(WAIT_S)
        stopping = threading.Thread(target=old.stop, args=(NEVER_S,))
        stopping.start()
        stopping.join(1.0)
        assert stopping.is_alive()
        assert client.execute("SELECT 1").fetchone() == (1,)
        client.execute("COMMIT")
        client.close()
        stopping.join(WAIT_S)
        assert not stopping.is_alive()


@pytest.mark.slow
def test_who_has_something_at_its_server_stays_until_it_leaves():
    with hall() as here:
        old = here.proxy()
        pinned = here.connect()
        pinned.execute("CREATE TEMP TABLE mine (n int)")
        handing = hand_over(here, old)
        assert here.connect().execute("SELECT 1").fetchone() == (1,)
        pinned.execute("INSERT INTO mine VALUES (1)")
        assert pinned.execute("SELECT n FROM mine").fetchone() == (1,)
        assert not handing.done()
        pinned.execute("DISCARD ALL")
        until_blocking(handing.done, "it is done")
        assert pinned.execute("SELECT 1").fetchone() == (1,)


@pytest.mark.slow
def test_a_heir_that_dies_leaves_every_client_where_it_was():
    with hall() as here:
        old = here.proxy()
        idle = [here.connect() for _ in range(10)]
        to_heir, to_old = here.links()
        giver = TakeoverSender(to_heir, old)
        outcome: list[bool] = []

        def give() -> None:
            assert giver.send_listening_sockets()
            outcome.append(giver.hand_over_clients())
            giver.resume_serving(here.settings)

        thread = threading.Thread(target=give)
        thread.start()
        _, sockets, _, _ = socket.recv_fds(to_old, 16, 64)
        heir = TakeoverReceiver(to_old, list(sockets))
        heir.announce_ready()
        # The new proxy receives one client, and dies before it answers.
        _, numbers, _, _ = socket.recv_fds(to_old, 65536, 1)
        for number in (*numbers, *sockets):
            os.close(number)
        to_old.close()
        thread.join(WAIT_S)
        assert outcome == [False]
        for client in idle:
            assert client.execute("SELECT 1").fetchone() == (1,)
        assert here.connect().execute("SELECT 1").fetchone() == (1,), "it listens again"
        until_blocking(lambda: clients_of(old), "it has them", equals=11)


@pytest.mark.slow
def test_a_client_that_the_heir_cannot_read_stays():
    with hall() as here:
        old = here.proxy()
        client = here.connect()
        to_heir, to_old = here.links()
        giver = TakeoverSender(to_heir, old)
        thread = threading.Thread(target=lambda: giver.send_listening_sockets() and giver.hand_over_clients())
        thread.start()
        _, sockets, _, _ = socket.recv_fds(to_old, 16, 64)
        heir = TakeoverReceiver(to_old, list(sockets))
        new = here.proxy(list(sockets))
        heir.announce_ready()

        def of_the_future(state: bytes) -> None:
            known = json.loads(state)
            _native.check_parcel(json.dumps(known | {"version": 99}).encode())

        taking = threading.Thread(target=heir.adopt_all_clients, args=(new, of_the_future))
        taking.start()
        assert client.execute("SELECT 1").fetchone() == (1,)
        until_blocking(lambda: clients_of(old), "it is back", equals=1)
        assert (giver.given, clients_of(new)) == (0, 0)
        client.close()
        thread.join(WAIT_S)
        taking.join(WAIT_S)
        assert not thread.is_alive()
        assert not taking.is_alive()


@pytest.mark.slow
def test_nobody_takes_over_while_a_database_is_paused():
    with hall() as here:
        old = here.proxy()
        client = here.connect()
        old.command('{"command": "pause", "database": "postgres"}')
        to_heir, to_old = here.links()
        assert not TakeoverSender(to_heir, old).send_listening_sockets()
        assert to_old.recv(16) == b"P"
        old.command('{"command": "resume", "database": "postgres"}')
        until_blocking(hand_over(here, old).done, "it is done")
        assert client.execute("SELECT 1").fetchone() == (1,)


def test_nobody_is_found_where_nobody_runs(tmp_path: Path):
    assert TakeoverReceiver.connect_to_old_proxy(tmp_path) is None
    listen_for_successor(tmp_path).close()
    assert TakeoverReceiver.connect_to_old_proxy(tmp_path) is None, "its file is left of one that was killed"
    assert takeover_socket_path(tmp_path).stat().st_mode & 0o777 == 0o600


def test_who_does_not_offer_its_sockets_is_not_taken_over(tmp_path: Path):
    with listen_for_successor(tmp_path) as listener:

        def refuse() -> None:
            listener.setblocking(True)
            listener.accept()[0].close()

        thread = threading.Thread(target=refuse)
        thread.start()
        with pytest.raises(TakeOverFailed):
            TakeoverReceiver.connect_to_old_proxy(tmp_path)
        thread.join()


def test_what_is_no_client_is_refused_before_it_is_taken():
    for state in (b"", b"{}", b'{"version": 2}', b"[1]"):
        with pytest.raises(ValueError, match="client"):
            _native.check_parcel(state)
