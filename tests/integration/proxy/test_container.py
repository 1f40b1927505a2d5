"""A client in a container reaches the proxy through a bind mount of `proxy.socket_dir`.

The container is made of what Docker uses: a mount namespace, a network namespace and a user id.
"""

import asyncio
import os
import signal
from asyncio.subprocess import PIPE, STDOUT, Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from bench.harness.ports import free_port
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.lab.namespace_lab import NamespaceLab
from tests.integration.live_cluster import BIN, SLOW_DETECTION, needs_servers
from tests.integration.server_dirs import with_logs
from tests.wait import WAIT_S, until

MISSING = NamespaceLab.unavailable_reason()

pytestmark = [
    pytest.mark.integration,
    pytest.mark.hosts,
    pytest.mark.slow,
    pytest.mark.timeout(240),
    needs_servers,
    pytest.mark.skipif(MISSING is not None, reason=str(MISSING)),
]

STRANGER = "--reuid=54321 --regid=54321 --clear-groups"


@asynccontextmanager
async def container(directory: Path) -> AsyncIterator[Process]:
    """Yield a shell without a network, which has the directory read-only at /mnt."""
    script = f'mount --bind -o ro "$0" /mnt && cd / && exec setpriv {STRANGER} sh'
    argv = ["unshare", "--mount", "--net", "sh", "-c", script, str(directory)]
    shell = await asyncio.create_subprocess_exec(*argv, stdin=PIPE, stdout=PIPE, stderr=STDOUT, start_new_session=True)
    try:
        yield shell
    finally:
        os.killpg(shell.pid, signal.SIGKILL)
        await shell.wait()


async def typed(shell: Process, command: str) -> str:
    """Run the command in the container, and return its output."""
    assert shell.stdin is not None
    shell.stdin.write(f"{command}; echo THE-END\n".encode())
    return await output(shell)


async def output(shell: Process) -> str:
    """Return the output up to the next line THE-END."""
    assert shell.stdout is not None
    said = await asyncio.wait_for(shell.stdout.readuntil(b"THE-END\n"), WAIT_S)
    return said.decode().removesuffix("THE-END\n").strip()


async def test_a_container_keeps_working_through_a_takeover_a_restart_and_a_crash() -> None:
    async with (
        with_logs(LoopbackLab((*NODES, APP))) as lab,
        DemoCluster(lab, BIN, timing=SLOW_DETECTION) as cluster,
    ):
        toml, port = cluster.directory / "app.toml", free_port()
        directory = cluster.directory / APP / "not yet/there"
        before = toml.read_text().partition("[proxy]")[0]
        toml.write_text(f'{before}[proxy]\nport = {port}\nsocket_dir = "{directory}"\n')
        await cluster.start()
        await cluster.make_database()
        await until((directory / f".s.PGSQL.{port}").exists, "the proxy to create its socket")
        password = conninfo_to_dict(cluster.proxy_conninfo())["password"]
        psql = f"{BIN}/psql -XwqAt postgresql://app@%2Fmnt:{port}/ledger"
        ask = f"{psql} -c 'SELECT current_user'"
        async with container(directory) as shell:

            async def works() -> bool:
                return await typed(shell, ask) == "app"

            assert "no password supplied" in await typed(shell, ask)
            assert "authentication failed" in await typed(shell, f"PGPASSWORD=wrong {ask}")
            await typed(shell, f"export PGPASSWORD='{password}'")
            await until(works, "the container to be served")
            assert "connection to server" in await typed(shell, ask.replace("%2Fmnt", "127.0.0.1"))
            assert await typed(shell, "ls -A /mnt") == f".s.PGSQL.{port}"

            # One session asks before and after the takeover.  It waits for the old proxy's end.
            old = cluster.find_process(APP, "proxy")
            wait = f"while [ -e /proc/{old.pid} ]; do sleep 0.1; done"
            session = f"{psql} -c 'SELECT 1' -c '\\! echo THE-END; {wait}' -c 'SELECT 2'"
            assert await typed(shell, session) == "1"
            await cluster.start_proxy(take_over=True)
            assert await output(shell) == "2"
            assert await old.wait() == 0

            for number in (signal.SIGTERM, signal.SIGKILL):
                assert await works()
                os.kill(cluster.find_process(APP, "proxy").pid, number)
                await cluster.find_process(APP, "proxy").wait()
                assert not await works()
                await cluster.start_proxy()
                await until(works, f"the container to be served after {number.name}")
