"""A cluster that is three years old serves, fails over, backs up and restores.

It is created under libfaketime, three years in the past, and goes on at the real time.  A clock in the future would
prove less: etcd is written in Go, ignores the library, and would never see an old certificate.
"""

import asyncio
import os
import pickle
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import AsyncExitStack, contextmanager
from datetime import datetime
from pathlib import Path

import psycopg
import pytest

from flightmode.demo.cluster import cluster as demo
from flightmode.demo.cluster.config_files import chown_to_node_user
from flightmode.demo.cluster.host_names import APP, DATABASES, NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.pki import write_private
from flightmode.pki.certificate_checks import read_certificate
from flightmode.postgres.system.environment import ENVIRONMENT, render_environment_file
from tests.hosts.machines import acknowledged, told, writing
from tests.integration.backups_setup import backed_up, listed, restored
from tests.integration.live_cluster import BIN, Live, needs_servers, owner
from tests.integration.server_dirs import room, with_logs
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(600), needs_servers]

AGE_DAYS = 1096
DIGEST = "SELECT count(*) || ' ' || md5(string_agg(l::text, '' ORDER BY l::text)) FROM {} l"


def days_since(wall_s: float) -> int:
    return round((time.time() - wall_s) / 86400)


@pytest.fixture
def real_sleep() -> Iterator[Path]:
    with room("faketime") as base:
        source, library = Path(__file__).with_name("real_sleep.c"), base / "real_sleep.so"
        subprocess.run(["gcc", "-shared", "-fPIC", "-o", library, source], check=True)
        yield library


@pytest.fixture
def past(real_sleep: Path) -> Iterator[dict[str, str]]:
    """The variables that put a process into the past.

    A killed process would leave the library's files in /dev/shm.  So all share those of one that ends by itself.
    """
    libraries = sorted(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    assert libraries, "apt-get install libfaketime"
    variables = {
        "LD_PRELOAD": f"{real_sleep}:{libraries[0]}",
        "FAKETIME": f"-{AGE_DAYS}d",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
    }
    argv = ["/usr/bin/python3", "-uc", "import os; print(os.environ['FAKETIME_SHARED']); os.read(0, 1)"]
    with subprocess.Popen(argv, env=variables, user=owner(), stdin=subprocess.PIPE, stdout=subprocess.PIPE) as first:
        assert first.stdout is not None
        yield variables | {"FAKETIME_SHARED": first.stdout.readline().decode().strip()}


def write_files_in_a_child(*arguments: object) -> None:
    """Only a new process loads the library."""
    code = f"import pickle, sys, {demo.__name__} as m; m.write_cluster_files(*pickle.load(sys.stdin.buffer))"
    subprocess.run([sys.executable, "-c", code], input=pickle.dumps(arguments), check=True)


@contextmanager
def start_programs_with(variables: Mapping[str, str], scratch: Path) -> Iterator[None]:
    """pgBackRest inherits only PATH, so it gets the variables from a wrapper."""
    wrapper = scratch / "past" / "pgbackrest"
    wrapper.parent.mkdir(mode=0o755)
    words = shlex.join((*map("=".join, variables.items()), str(shutil.which("pgbackrest"))))
    wrapper.write_text(f'#!/bin/sh\nexec env {words} "$@"\n')
    wrapper.chmod(0o755)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(demo, "write_cluster_files", write_files_in_a_child)
        patch.setenv("PATH", str(wrapper.parent), prepend=os.pathsep)
        for name, value in variables.items():
            patch.setenv(name, value)
        yield


def set_postgres_environment(here: Live, variables: Mapping[str, str]) -> None:
    for name in DATABASES:
        write_private(here.home(name) / "secrets" / ENVIRONMENT, render_environment_file(variables))
        chown_to_node_user(here.home(name) / "secrets")


async def ask(here: Live, query: str) -> str:
    """Return one value from the primary."""
    ((value,),) = await here.sql((await here.whole()).state.leader, query)
    return str(value)


async def write_ledger(here: Live, table: str, *, with_failover: bool) -> tuple[str, datetime]:
    """Write through the proxy, and keep the ledger as `table`.  Return its digest, and a stored moment after it."""
    conninfo = here.cluster.proxy_conninfo()

    async def serves() -> bool:
        async with await psycopg.AsyncConnection.connect(conninfo) as link:
            return bool(await link.execute("SELECT 1"))

    await until(serves, "the proxy to serve", not_yet=psycopg.OperationalError)
    async with writing(conninfo, 4) as application:
        await acknowledged(application, 100)
        if with_failover:
            old = (await here.whole()).state.leader
            await here.lab.power_off(old)
            await here.cluster.wait_until(lambda now: now.state.leader != old, "the standby to take over")
            await acknowledged(application, 100)
        found = await told(application)
    print(f"{table}: {found}")
    found.has_only_allowed_errors()
    if with_failover:
        await here.cluster.power_on(old)
    leader = (await here.whole()).state.leader
    await here.sql(leader, f"CREATE TABLE {table} AS TABLE ledger")
    moment = datetime.fromisoformat(await ask(here, "SELECT now()"))
    await here.sql(leader, "DROP TABLE ledger, account")
    await listed(here, lambda now: (now["newest_wall_s"] or 0) > moment.timestamp(), "the ledger to be stored")
    return await ask(here, DIGEST.format(table)), moment


async def restore_digest(here: Live, table: str, moment: datetime) -> str:
    leader = (await here.whole()).state.leader
    await restored(here, leader, "--table", table, "--into", f"of_{table}", "--at", moment.isoformat())
    return await ask(here, DIGEST.format(f"of_{table}.{table}"))


async def test_a_cluster_works_after_three_years(past: dict[str, str]) -> None:
    async with with_logs(LoopbackLab((*NODES, APP))) as lab, AsyncExitStack() as stack:
        with start_programs_with(past, lab.scratch_dir):
            cluster = demo.DemoCluster(
                lab, BIN, timing={}, guards={}, parameters={}, people={}, alerts={}, backups=True
            )
            await stack.enter_async_context(cluster)
            here = Live(cluster, lab, cluster.write_operator_toml())
            set_postgres_environment(here, past)
            await cluster.start()
            await cluster.make_database()
            first = await backed_up(here)
            early, then = await write_ledger(here, "early", with_failover=False)
        issued = read_certificate(here.home("ams") / "tls" / "node.crt").not_valid_before_utc
        assert days_since(issued.timestamp()) > AGE_DAYS
        assert days_since(then.timestamp()) == days_since(first["newest_wall_s"]) == AGE_DAYS

        # No connection survives, so each certificate is verified again.
        await asyncio.gather(*map(lab.power_off, lab.hosts))
        set_postgres_environment(here, {})
        await cluster.start()
        await here.shows(lambda now: now["writes"], "a primary")
        await listed(here, lambda now: len(now["backups"]) > len(first["backups"]), "a backup that nobody asked for")
        late, today = await write_ledger(here, "late", with_failover=True)
        assert days_since(today.timestamp()) == 0
        assert await ask(here, DIGEST.format("early")) == early
        assert await restore_digest(here, "early", then) == early
        assert await restore_digest(here, "late", today) == late
        await here.done("backup", "now")
        assert (await here.done("backup", "rehearse", "--json")).json["rehearsal_problem"] is None
        await here.done("switchover")
        await until(lambda: here.types("status", "--strict"), "a green status", holds=lambda ran: ran.status == 0)
