"""Pages go before background workers, which the proxy recognizes by their cgroup."""

import statistics
import subprocess
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

from bench.harness.postgres_servers import BIN, HOST
from flightmode.demo.lab.cgroup import LabCgroups
from flightmode.model.app.app_paths import WEB_UNIT, WORKER_PREFIX, worker_unit
from tests.integration.proxy.stage import PATIENT_LOGINS, Stage, staged
from tests.wait import until_blocking

pytestmark = [pytest.mark.integration, pytest.mark.slow]

WORKER = worker_unit("mail")
POOL_SIZE = 10
CLIENTS = 2 * POOL_SIZE


def burn_cpu(rows: int) -> str:
    return f"SELECT count(*) FROM (SELECT generate_series(1, {rows})) AS numbers"


@dataclass(frozen=True, slots=True)
class Site:
    stage: Stage
    cgroups: LabCgroups

    @contextmanager
    def flood(self, unit: str, statement: str, servers: int = POOL_SIZE) -> Iterator[None]:
        """Repeat a statement in a unit's cgroup, with more clients than the pool has servers."""
        script = self.stage.base / "flood.sql"
        script.write_text(statement)
        options = ["-n", f"-c{CLIENTS}", "-T600", f"-f{script}", f"-h{HOST}", f"-p{self.stage.proxy.port}"]
        command = [*self.cgroups.command_prefix(unit), str(BIN / "pgbench"), *options, "-Upostgres", "postgres"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as pgbench:
            try:
                until_blocking(lambda: self.count("cl_waiting") > 0 and self.count("sv_active") >= servers, "a queue")
                yield
                assert pgbench.poll() is None
            finally:
                pgbench.kill()
        until_blocking(lambda: self.count("sv_active"), "the flood's statements have ended", equals=0)

    def count(self, column: str) -> int:
        with self.stage.console() as console:
            return sum(pool[column] for pool in console("SHOW POOLS") if pool["database"] == "postgres")

    def time_pages(self, for_s: float) -> list[float]:
        """Return the durations of pages that need a few milliseconds of CPU."""
        durations_s = []
        until_s = time.monotonic() + for_s
        with self.stage.connect() as page:
            while (began_s := time.monotonic()) < until_s:
                page.execute(burn_cpu(50_000).encode())
                durations_s.append(time.monotonic() - began_s)
        return durations_s


@contextmanager
def start_site() -> Iterator[Site]:
    cgroups = LabCgroups(uuid.uuid4().hex[:8], (WORKER, WEB_UNIT))
    cgroups.create()
    if cgroups.root is None:
        pytest.skip("needs the right to create cgroups")
    prefixes = [f"{cgroups.root.name}/{WORKER_PREFIX}"]
    try:
        with staged(pool_size=POOL_SIZE, times=PATIENT_LOGINS, worker_cgroups=prefixes) as stage:
            yield Site(stage, cgroups)
    finally:
        cgroups.remove()


@pytest.fixture
def site() -> Iterator[Site]:
    with start_site() as made:
        yield made


def test_a_page_is_answered_while_workers_hold_the_whole_pool(site: Site) -> None:
    with site.flood(WORKER, "SELECT pg_sleep(600)"), site.stage.connect() as page:
        assert page.execute("SELECT 1").fetchone() == (1,)
        assert site.count("cl_waiting") == CLIENTS - POOL_SIZE


@pytest.mark.timing
def test_pages_are_several_times_faster_beside_workers_than_beside_other_clients(site: Site) -> None:
    medians_s = {}
    site.time_pages(1)
    for unit in (WORKER, WEB_UNIT):
        with site.flood(unit, burn_cpu(1_500_000), servers=1):
            site.time_pages(4)
            medians_s[unit] = statistics.median(site.time_pages(4))
    print(medians_s)
    assert 5 * medians_s[WORKER] < medians_s[WEB_UNIT]
