"""A job's command as real processes."""

import asyncio
import signal
from pathlib import Path

import psutil
import pytest

from flightmode.daemon.jobs import wait_for_file_change
from flightmode.model.app.jobs import OUTPUT_BYTES, DueJobRun, JobRunnerSettings, ScheduledJob
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT
from flightmode.parts.jobs.runner.command import JobShellCommand, start_job_command
from tests.wait import until


async def started(room: Path, command: str) -> JobShellCommand:
    (room / "run").write_text(RUN_SCRIPT)
    (room / "run").chmod(0o755)
    job = ScheduledJob("mail", "@daily", command, "Asia/Tokyo")
    settings = JobRunnerSettings("ams", (job,), str(room), str(room / "run"))
    return await start_job_command(settings, job, DueJobRun("mail", 0, 2, 0, 0))


async def test_it_runs_in_the_release_and_keeps_any_bytes(tmp_path: Path) -> None:
    variables = "$FLIGHTMODE_JOB $FLIGHTMODE_JOB_DUE $FLIGHTMODE_JOB_ATTEMPT"
    one = await started(tmp_path, rf"echo $PWD {variables}; cat; printf '\0\377' >&2; exit 3")
    assert await one.wait() == 3
    assert one.output() == f"{tmp_path} mail 1970-01-01T09:00:00+09:00 2\n".encode() + b"\0\xff"


async def test_of_a_long_output_the_start_and_the_end_are_kept(tmp_path: Path) -> None:
    one = await started(tmp_path, "seq 100000")
    await one.wait()
    kept = one.output()
    assert (kept[:4], kept[-7:], b"[572575 bytes left out]" in kept) == (
        b"1\n2\n",
        b"100000\n",
        True,
    )
    assert len(kept) <= OUTPUT_BYTES


@pytest.mark.parametrize("own_group", ["", "set -m;"])
@pytest.mark.parametrize(("rest", "status"), [("", 0), ("wait", -signal.SIGTERM)])
async def test_nothing_of_it_outlives_it(tmp_path: Path, own_group: str, rest: str, status: int) -> None:
    one = await started(tmp_path, f"{own_group} sleep 600 & echo $!; {rest}")

    async def pid() -> int:
        return int(one.output() or 0)

    async def has_ended() -> bool:
        try:
            return psutil.Process(child).status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    child = await until(pid, "the child's pid")
    if rest:
        one.signal(signal.SIGTERM)
    assert await one.wait() == status
    await until(has_ended, "the child's end")


async def test_the_runner_notices_a_new_environment(tmp_path: Path) -> None:
    link = tmp_path / "current"
    link.symlink_to("/")
    watch = asyncio.create_task(wait_for_file_change([str(link)], 0))
    assert not (await asyncio.wait({watch}, timeout=0.02))[0]
    link.unlink()
    link.symlink_to("/tmp")
    await watch
