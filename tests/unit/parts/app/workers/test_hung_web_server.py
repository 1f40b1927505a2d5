"""A web server that does not answer is restarted, but only beside a healthy database, and not often."""

import asyncio
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.machine.live_app_settings import AppSettingsFollower
from flightmode.model.app import app_report
from flightmode.model.traffic.proxy_traffic import IdleProbeResult, PoolCounts, PoolQueue, ProxySample
from flightmode.parts.app.workers.rules.hung_web_server import (
    WebProbe,
    WebSilence,
    extend_silence,
    is_database_serving,
    is_restart_due,
)
from flightmode.parts.app.workers.web_server_guard import WebServerGuard, is_page_answered
from tests.unit.health.workers_setup import HOLDER, build_status
from tests.unit.parts.app.workers.application_setup import APP, FakeRoot
from tests.unit.provision.plan_setup import TEXT


@pytest.fixture
def web() -> Iterator[socket.socket]:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound


async def test_an_error_is_an_answer_but_an_open_port_is_none(web: socket.socket) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(999)
        writer.write(b"HTTP/1.1 500 Oops\r\n\r\n")
        writer.close()

    web.listen()
    assert not await is_page_answered(web.getsockname()[1], "a", "/", 0.02)
    async with await asyncio.start_server(answer, sock=web):
        assert await is_page_answered(web.getsockname()[1], "a", "/")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("looks", "edit", "expected_s"),
    [([True], "", [60, 660]), ([True], "start_s = 300", [300]), ([False, True], "", []), ([], "", [])],
)
async def test_restarts_are_rare_and_told(
    tmp_path: Path,
    web: socket.socket,
    monkeypatch: pytest.MonkeyPatch,
    looks: list[bool],
    edit: str,
    expected_s: list[int],
) -> None:
    (toml := tmp_path / "flightmode.toml").write_text(f"[app]\n{edit}\n")
    monkeypatch.setattr(AppSettingsFollower.__init__, "__defaults__", (toml,))
    config, machine, restarts_s = parse_config(TEXT + APP), FakeRoot(tmp_path), []
    config = config.model_copy(update={"entry": config.entry.model_copy(update={"port": web.getsockname()[1]})})
    machine.write("/proc/12/cgroup", "0::/system.slice/system-flightmode_app.slice/flightmode-app.service\n")
    machine.write("/proc/12/stat", "12 (web) T" + " 0" * 30)
    machine.write(f"{app_report.LEASES}/beat", "")
    guard, asked = WebServerGuard(lambda: config, machine.watcher), tmp_path / app_report.RESTART_ASKED[1:]
    for now_s in range(0, 700, 30):
        machine.write("/proc/uptime", f"{now_s} 0")
        report = machine.watcher.read_report()
        for look in looks:
            guard.observe_database(is_healthy=look)
        await guard.probe_and_restart()
        if asked.exists():
            asked.replace(tmp_path / app_report.RESTART_BEGUN[1:])
            restarts_s.append(now_s)
    assert restarts_s == expected_s
    reported = [finding.node for finding in build_status(HOLDER, report).findings if finding.code == "FM858"]
    assert reported == (["fra"] if expected_s else [])


def test_a_server_that_answers_or_starts_or_has_missed_one_probe_is_left_alone() -> None:
    silence = WebSilence(7, 0, 5)
    assert extend_silence(silence, WebProbe(99, 7, True, True)) is None
    assert extend_silence(silence, WebProbe(99, 8, False, True)) == WebSilence(8, 99)
    assert [is_restart_due(silence, 99, start_s, None) for start_s in (60, 120)] == [True, False]
    assert not is_restart_due(WebSilence(7, 0), 999, 60, None)


def test_a_database_that_keeps_a_client_waiting_is_not_healthy() -> None:
    queues = (PoolQueue(), PoolQueue(oldest_wait_s=9), PoolQueue(oldest_statement_s=9), PoolQueue(paused=True))
    samples = [ProxySample(0, (PoolCounts("a", "a", queue=queue),)) for queue in queues]
    assert [is_database_serving(sample, IdleProbeResult()) for sample in samples] == [True, False, False, False]
    assert not is_database_serving(samples[0], IdleProbeResult(0, "refused"))
