"""The proxy serves without a library that is missing or crashes, says so, and takes it back."""

import json
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import psycopg
import pytest

from bench.harness.postgres_servers import HOST, Server
from flightmode.model.traffic.proxy_traffic import ServerLibraryUse
from flightmode.proxy.traffic_report_encoding import library_use_from_stats
from tests.integration.faulty_library import FAULTS, break_library, own_postgres, repair_library
from tests.integration.proxy.in_process import InProcess, in_process
from tests.integration.server_dirs import room
from tests.wait import until_blocking

pytestmark = [pytest.mark.integration, pytest.mark.slow]

WATCH = "flightmode crash watch"


@dataclass
class Site:
    """A proxy with a single pooled session, and a server whose library a test may change."""

    server: Server
    proxy: InProcess
    library: Path

    def ask(self, query: str, user: str = "postgres") -> Any:
        with psycopg.connect(host=HOST, port=self.proxy.port, user=user, dbname="postgres", autocommit=True) as client:
            return client.execute(query.encode()).fetchall()[0][0]

    def has_library(self) -> bool:
        return "flightmode_1" in self.ask("SHOW local_preload_libraries")

    def report(self) -> ServerLibraryUse:
        return library_use_from_stats(json.loads(self.proxy.proxy.stats()))

    def count_watches(self) -> int:
        with self.server.connect() as direct:
            return direct.execute("SELECT FROM pg_stat_activity WHERE application_name = %s", [WATCH]).rowcount

    def count_crashes(self) -> int:
        return self.server.log.read_text().count("terminated by signal 11")

    def end_transaction(self, how: Callable[[int], None]) -> None:
        """Call `how` with the backend of an open transaction, and wait until the server is back."""
        starts = self._count_starts()
        client = psycopg.connect(host=HOST, port=self.proxy.port, user="postgres")
        how(client.execute("SELECT pg_backend_pid()").fetchall()[0][0])
        until_blocking(self._count_starts, equals=starts + 1)
        client.close()

    def restart(self, stop: Callable[[], None]) -> None:
        def stop_and_start(_backend: int) -> None:
            stop()
            self.server.start()

        self.end_transaction(stop_and_start)

    def _count_starts(self) -> int:
        return self.server.log.read_text().count("ready to accept connections")


def crash_backend(pid: int) -> None:
    os.kill(pid, signal.SIGSEGV)


@pytest.fixture
def site(request: pytest.FixtureRequest) -> Iterator[Site]:
    with own_postgres() as postgres, room("fm-library-") as base, ExitStack() as stack:
        server = Server(base, "ams", bin_dir=postgres.bin_dir, library=False)
        server.create()
        stack.callback(server.kill)
        server.start()
        sections = {"databases": {"*": {"pool_size": 1}}} | getattr(request, "param", {})
        proxy = stack.enter_context(in_process(server.port, **sections))
        yield Site(server, proxy, postgres.library)


@pytest.mark.parametrize(
    ("content", "why"), [(None, "No such file"), (b"x" * 4096, "invalid ELF header")], ids=["missing", "damaged"]
)
def test_a_library_that_does_not_load_is_reported_until_it_is_repaired(
    site: Site, content: bytes | None, why: str
) -> None:
    site.library.unlink()
    if content:
        site.library.write_bytes(content)
    assert not site.has_library()
    (failure,) = site.report().failures
    assert (failure.node, why in failure.why) == ("ams", True)

    with psycopg.connect(host=HOST, port=site.proxy.port, user="postgres", autocommit=True) as client:
        backend = client.execute("SELECT pg_backend_pid()").fetchone()
        tries = site.server.log.read_text().count(why)
        until_blocking(lambda: site.server.log.read_text().count(why) > tries, "the proxy tries again")
        assert client.execute("SELECT pg_backend_pid()").fetchone() == backend

    repair_library(site.library)
    until_blocking(site.report, equals=ServerLibraryUse())
    until_blocking(site.has_library)


def test_the_setting_replaces_the_servers_in_both_directions(site: Site) -> None:
    assert (site.has_library(), site.report(), site.count_watches()) == (True, ServerLibraryUse(), 0)
    site.proxy.reload(server_library=False)
    until_blocking(lambda: not site.has_library())
    assert site.report() == ServerLibraryUse(is_off=True)
    site.proxy.reload(server_library=True)
    until_blocking(site.has_library)


@pytest.mark.parametrize("site", [{}, {"shards": 2, "databases": {"*": {"pool_size": 2}}}], indirect=True)
def test_two_crashes_under_watch_leave_the_library_out(site: Site) -> None:
    site.restart(site.server.kill)
    for _ in range(2):
        assert all(site.has_library() for _ in range(12))
        site.end_transaction(crash_backend)
    assert not any(site.has_library() for _ in range(12))
    assert (site.report(), site.count_watches()) == (ServerLibraryUse(crashed_on=("ams",)), 0)


@pytest.mark.parametrize("fault", FAULTS)
def test_a_library_that_crashes_is_left_out_and_the_site_works_again(site: Site, fault: str) -> None:
    break_library(site.library, fault)
    site.server.sql("CREATE TABLE orders (id int)")

    def places_order() -> bool:
        try:
            return bool(site.ask("INSERT INTO orders VALUES (1) RETURNING true"))
        except psycopg.OperationalError:
            return False

    until_blocking(places_order)
    assert site.report() == ServerLibraryUse(crashed_on=("ams",))
    # A watch sees the first crash only if it logs in before the postmaster has noticed.
    assert site.count_crashes() in (2, 3)


def test_a_server_that_is_killed_or_fenced_has_not_crashed(site: Site) -> None:
    server = site.server

    def kill_postmaster() -> None:
        children = psutil.Process(int((server.data / "postmaster.pid").read_text().split()[0])).children()
        os.kill(children[0].ppid(), signal.SIGKILL)
        until_blocking(lambda: not any(map(is_running, children)))
        server.stop()

    # One more crash would be too many.
    site.restart(server.kill)
    site.end_transaction(crash_backend)
    for stop in (server.kill, partial(server.stop, immediate=True), server.stop, kill_postmaster):
        assert (site.has_library(), site.count_watches()) == (True, 1)
        site.restart(stop)
    assert (site.has_library(), site.report()) == (True, ServerLibraryUse())
    site.end_transaction(crash_backend)
    assert not site.has_library()


def is_running(process: psutil.Process) -> bool:
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def test_a_watch_ends_with_its_pool_and_leaves_a_role_its_only_connection(site: Site) -> None:
    site.server.sql("CREATE ROLE ada LOGIN CONNECTION LIMIT 1")
    site.end_transaction(crash_backend)
    assert (site.has_library(), site.count_watches()) == (True, 1)
    site.proxy.reload(times=site.proxy.settings["times"] | {"server_idle_s": 0.5})
    until_blocking(site.count_watches, equals=0)
    assert site.ask("SELECT current_user", user="ada") == "ada"
