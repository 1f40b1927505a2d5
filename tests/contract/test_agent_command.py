"""`flightmode agent` runs its API as a child.  A witness without etcd shows that."""

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from bench.harness.ports import free_port
from flightmode.config.text.reference_docs import render_sample_config
from flightmode.pki import CertificateAuthority, client_context
from tests.contract.api_over_https_setup import ask
from tests.wait import until

pytestmark = pytest.mark.slow


@pytest.fixture
async def agent(tmp_path: Path) -> AsyncIterator[psutil.Process]:
    """Its working directory has a module that the command does not import.  Nor may its later programs."""
    (tmp_path / "structlog.py").write_text("raise SystemExit('imported from the working directory')")
    ports = {f"{name}_port": free_port() for name in ("api", "heartbeat", "etcd_client")}
    kinds = {"wit": "witness", "ams": "database", "fra": "database"}
    nodes = {name: {"kind": kinds[name], "host": f"127.0.0.{n}", **ports} for n, name in enumerate(kinds, start=2)}
    rooms = {"tls": {"directory": "tls"}, "secrets": {"directory": "secrets"}, "paths": {"state_dir": "state"}}
    CertificateAuthority.create("main").issue_node("wit", ["127.0.0.2"]).save(tmp_path / "tls", "node")
    toml = tmp_path / "flightmode.toml"
    toml.write_text(render_sample_config({"cluster": {"name": "main"}, "nodes": nodes, **rooms}))
    words = ("-P", "-m", "flightmode.cli.main", "agent", "--config", str(toml), "--node", "wit")
    process = await asyncio.create_subprocess_exec(sys.executable, *words, cwd=tmp_path)
    try:
        yield psutil.Process(process.pid)
    finally:
        with suppress(ProcessLookupError):
            process.terminate()
        await process.wait()


async def serving_api(agent: psutil.Process) -> psutil.Process:
    def find() -> list[psutil.Process]:
        return [each for each in agent.children() if any(c.status == "LISTEN" for c in each.net_connections("tcp"))]

    (api,) = await until(find, "the API has its port", not_yet=(psutil.NoSuchProcess,))
    python, *_, flag, module, _link = api.cmdline()
    assert (python, flag, module) == (sys.executable, "-m", "flightmode.daemon.api")
    return api


async def test_the_api_shares_no_file_and_dies_with_the_agent(agent: psutil.Process, tmp_path: Path) -> None:
    api = await serving_api(agent)
    state = str(tmp_path / "state")
    assert [each for each in agent.open_files() if each.path.startswith(state)]
    assert not [each for each in api.open_files() if each.path.startswith(state)]
    assert not [each.path for process in (agent, api) for each in process.memory_maps() if "psycopg" in each.path]
    api.suspend()
    agent.kill()
    await until(lambda: not api.is_running() or api.status() == psutil.STATUS_ZOMBIE, not_yet=(psutil.NoSuchProcess,))


async def test_a_witness_answers_without_etcd(agent: psutil.Process, tmp_path: Path) -> None:
    api = await serving_api(agent)
    (port,) = (each.laddr.port for each in api.net_connections("tcp") if each.status == "LISTEN")
    assert (await ask("GET", f"https://127.0.0.2:{port}/status", client_context(tmp_path / "tls")))[0] == 200


async def test_an_api_that_dies_is_replaced(agent: psutil.Process) -> None:
    first = await serving_api(agent)
    first.kill()
    await until(lambda: not first.is_running())
    assert await serving_api(agent) != first
