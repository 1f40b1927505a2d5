"""The staging site's cache, with a real Redis."""

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import redis

from bench.harness.ports import free_port
from flightmode.config import parse_config
from flightmode.model.app.cache import QUEUE_DATABASE
from flightmode.parts.app.deploy.staging.site_files import render_cache_command
from tests.unit.provision.staging_site_setup import WITH_CACHE
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def test_a_full_staging_cache_drops_pages_and_no_job(tmp_path: Path) -> None:
    port = free_port()
    # Without -I, PYTHONPATH may choose the checkout.
    command = render_cache_command(parse_config(WITH_CACHE), port, sys.executable).replace(" -I ", " ")
    server = await asyncio.create_subprocess_shell(
        command, cwd=tmp_path, stdout=subprocess.PIPE, start_new_session=True
    )
    try:
        assert server.stdout is not None
        await server.stdout.readuntil(b"Ready to accept")
        with redis.Redis("127.0.0.1", port) as cache:
            with redis.Redis("127.0.0.1", port, QUEUE_DATABASE) as queue:
                queue.set("rq:job:1", "x", ex=60)
            # The evictor can't act within a script, so the server gets beyond its limit.
            fill = "for n = 1, 40 do redis.call('SET', n, ('x'):rep(1e6), 'EX', 60) end"
            cache.execute_command("EVAL", fill, 0)
            await until(cache.dbsize, "pages are dropped", holds=lambda left: left < 25)
            cache.set("page", "x")
            assert f"db{QUEUE_DATABASE}" in cache.info("keyspace")
    finally:
        os.killpg(server.pid, signal.SIGKILL)
        await server.wait()
