"""The load is named only when Linux has counted it."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from flightmode.agent.clock import SystemClock
from flightmode.agent.failover_readiness_survey import ReadinessSurveyor
from flightmode.machine.pressure import PressureMeter
from tests.wait import until


def write_counters(proc: Path, waited_s: float, stolen: int, idle: int) -> None:
    (proc / "pressure").mkdir(exist_ok=True)
    some = f"some avg10=0.00 avg60=0.00 avg300=0.00 total={waited_s * 1e6:.0f}\n"
    for name in ("cpu", "io"):
        (proc / "pressure" / name).write_text(f"{some}full avg10=0.00 total=0\n")
    (proc / "stat").write_text(f"cpu  0 0 0 {idle} 0 0 0 {stolen} 0 0\ncpu0 1\n")


def test_a_stall_is_named_for_a_few_samples(tmp_path: Path) -> None:
    meter = PressureMeter(tmp_path)
    assert meter.measure(0) == ""
    write_counters(tmp_path, 500, 9000, 0)
    assert meter.measure(10) == "", "what was lost before the first sample does not count"
    write_counters(tmp_path, 509, 9400, 600)
    assert meter.measure(20) == (
        "tasks waited for a processor 90% of the time, and the hosting provider took 40% of the "
        "processors' time (steal)"
    )
    assert [bool(meter.measure(at_s)) for at_s in (30, 40, 50, 60)] == [True, True, True, False]


def test_this_kernel_s_counters_can_be_read() -> None:
    wanted = {"steal", *(("cpu", "memory", "io") if Path("/proc/pressure/cpu").exists() else ())}
    assert PressureMeter()._read_counters(0).keys() == wanted


async def test_the_agent_s_survey_has_the_load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(PressureMeter, "measure", lambda *_: "tasks waited")
    surveyor = ReadinessSurveyor(SystemClock(), AsyncMock(), None, tmp_path)
    running = asyncio.create_task(surveyor.run(lambda: None))
    await until(lambda: surveyor.seen.load, equals="tasks waited")
    running.cancel()
