"""After a boot, workers and jobs wait for the wanted release.  The nodes are local web servers."""

import asyncio
import ssl
import subprocess
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from flightmode.daemon.jobs import has_usable_release
from flightmode.daemon.proxy_process.app_worker_monitor import LocalWorkers
from flightmode.model.app import app_paths, app_report
from flightmode.model.app.jobs import JobRunnerSettings
from flightmode.node_client import NodeApiClient
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT
from flightmode.parts.app.workers.boot_hold import BootHold, HoldTimes
from tests.unit.parts.app.workers.application_setup import FakeRoot
from tests.wait import WAIT_S, until, until_blocking

HERE = "abc-1234"
HANGS = 0
PATIENT = HoldTimes(answer_s=10 * WAIT_S, every_s=0.005, first_answer_s=10 * WAIT_S, next_answer_s=10 * WAIT_S)


@dataclass
class BootedMachine:
    """`answers` has each node's release, or its status."""

    root: Path
    hold_file: Path
    answers: list[str | int | None] = field(default_factory=list)
    urls: list[str] = field(default_factory=list)
    requests: int = 0

    async def answer(self, request: web.Request) -> web.Response:
        self.requests += 1
        answer = self.answers[int(request.match_info["node"])]
        if answer == HANGS:
            await asyncio.Event().wait()
        return web.Response(status=answer) if isinstance(answer, int) else web.json_response({"release": answer})

    def start_proxy(self, times: HoldTimes = PATIENT) -> asyncio.Task[None]:
        client = NodeApiClient(lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        return asyncio.create_task(BootHold(client, lambda: self.urls, self.root, times).run())

    async def expect_hold_to_last(self) -> None:
        enough = self.requests + 10
        await until(lambda: self.requests > enough or not self.hold_file.exists(), "the proxy asks again")
        assert self.hold_file.read_text() == "behind\n"


@pytest.fixture
async def machine(tmp_path: Path) -> AsyncIterator[BootedMachine]:
    booted = BootedMachine(tmp_path, FakeRoot(tmp_path).write(app_paths.BOOT_HOLD, ""))
    app = web.Application()
    app.router.add_get("/{node}/releases/wanted", booted.answer)
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(TestServer(app))
        booted.urls = [str(server.make_url(f"/{node}")) for node in range(2)]
        yield booted


@pytest.mark.parametrize("answers", [[HANGS, HERE], [None, None], [404, 503]])
async def test_an_ordinary_boot_needs_one_round(machine: BootedMachine, answers: list[str | int | None]) -> None:
    machine.answers = answers
    await asyncio.wait_for(machine.start_proxy(), WAIT_S)
    assert not machine.hold_file.exists()
    assert machine.requests <= 2


async def test_silent_nodes_hold_nothing_for_long(machine: BootedMachine) -> None:
    machine.answers = [HANGS, 503]
    await asyncio.wait_for(machine.start_proxy(replace(PATIENT, answer_s=0.05, first_answer_s=0.1)), WAIT_S)
    assert not machine.hold_file.exists()


@pytest.mark.slow
async def test_a_machine_that_is_behind_waits_through_a_failover_and_a_new_proxy(machine: BootedMachine) -> None:
    hasty = replace(PATIENT, first_answer_s=0.0)
    machine.answers = [404, "newer"]
    proxy = machine.start_proxy(hasty)
    await machine.expect_hold_to_last()
    proxy.cancel()
    await asyncio.gather(proxy, return_exceptions=True)
    machine.answers = [404, 503]
    proxy = machine.start_proxy(hasty)
    await machine.expect_hold_to_last()
    # The nodes have learned of a rollback over SSH.
    machine.answers = [404, HERE]
    await asyncio.wait_for(proxy, WAIT_S)
    assert not machine.hold_file.exists()


async def test_a_machine_that_is_behind_starts_once_the_nodes_are_gone(machine: BootedMachine) -> None:
    machine.hold_file.write_text("behind\n")
    machine.answers = [503, 503]
    await asyncio.wait_for(machine.start_proxy(replace(PATIENT, next_answer_s=0.1)), WAIT_S)
    assert not machine.hold_file.exists()


async def test_after_a_switch_the_nodes_word_holds_nothing(machine: BootedMachine) -> None:
    machine.answers = ["newer", "newer"]
    proxy = machine.start_proxy()
    await machine.expect_hold_to_last()
    machine.hold_file.unlink()
    await asyncio.wait_for(proxy, WAIT_S)
    await asyncio.wait_for(machine.start_proxy(), WAIT_S)
    assert not machine.hold_file.exists()


async def test_a_held_machine_takes_no_lease_and_no_job(tmp_path: Path) -> None:
    root = FakeRoot(tmp_path)
    hold_file = root.write(app_paths.BOOT_HOLD, "")
    workers = LocalWorkers(Mock(), Mock(), root.watcher)
    jobs = JobRunnerSettings("web", (), str(tmp_path), "")
    await workers.inspect_app()
    assert root.read_states() == ["waiting", "waiting"]
    assert not workers.can_run("beat")
    assert not has_usable_release(jobs, str(hold_file))
    hold_file.unlink()
    await workers.inspect_app()
    assert workers.can_run("beat")
    assert has_usable_release(jobs, str(hold_file))


def test_only_a_worker_waits_and_without_the_proxy_not_for_ever(tmp_path: Path) -> None:
    hold_file = tmp_path / "hold"
    naps = tmp_path / "naps"
    script = RUN_SCRIPT.replace(app_paths.BOOT_HOLD, str(hold_file)).replace("/bin/sleep", f"echo >> {naps}")
    argv = ["sh", "-c", script, "run", str(tmp_path), "touch started"]
    of_worker = {"PATH": "/usr/bin:/bin", "RUNTIME_DIRECTORY": f"/run/{app_report.RUNTIME}/flightmode-worker-mail"}
    hold_file.write_text("behind\n")
    subprocess.run([*argv[:-1], "true"], env={"PATH": "/usr/bin:/bin"}, check=True, timeout=WAIT_S)
    assert not naps.exists()
    with subprocess.Popen(argv, env=of_worker) as worker:
        try:
            until_blocking(lambda: naps.exists() and naps.stat().st_size > 5000, "it waits beyond its own limit")
            assert not (tmp_path / "started").exists()
            hold_file.write_text("")
            assert worker.wait(WAIT_S) == 0
        finally:
            hold_file.unlink()
    assert (tmp_path / "started").exists()
