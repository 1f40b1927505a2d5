"""The bounds of the access log, and how `flightmode logs` reads its files."""

import asyncio
import json
import time
from pathlib import Path

import pytest

from flightmode.model.web.entry import EntrySite
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.operations.logs import local, postgres_file
from flightmode.operations.logs.sources import LogPeriod
from flightmode.parts.entry.haproxy import access_log_files
from flightmode.parts.entry.haproxy.access_log import AccessLogCollector
from flightmode.parts.entry.haproxy.access_log_files import AccessLogFiles
from flightmode.parts.entry.haproxy.rules.access_log import format_time
from tests.wait import until

DAY_S = 86400.0
START_S = 1_700_000_000.0


def write_days(directory: Path, days: int) -> AccessLogFiles:
    files = AccessLogFiles(directory)
    for day in range(days):
        wall_s = START_S + day * (DAY_S + 1)
        files.expire(wall_s)
        files.append(f"{format_time(wall_s)} {day}\n".encode())
    return files


def list_files(directory: Path) -> dict[str, int] | None:
    """Return each file's size, or None if one has just been deleted."""
    try:
        return {path.name: path.stat().st_size for path in directory.iterdir()}
    except FileNotFoundError:
        return None


def test_a_flood_stays_within_the_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access_log_files, "FILE_BYTES", 100)
    files = AccessLogFiles(tmp_path)
    for _ in range(30):
        files.append(b"x" * 49 + b"\n")
    assert [path.stat().st_size for path in tmp_path.iterdir()] == [100] * 10


def test_no_line_outlives_a_week_even_without_requests(tmp_path: Path) -> None:
    files = write_days(tmp_path, 9)
    lines = local.tail_with_rotated(tmp_path / "access.log", LogPeriod(100))
    assert [line.split()[1] for line in lines] == list("2345678")
    files.expire(START_S + 16 * DAY_S)
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b""]


@pytest.mark.slow
@pytest.mark.parametrize("is_on", [True, False])
async def test_old_lines_are_deleted_without_a_request_and_without_a_socket(tmp_path: Path, is_on: bool) -> None:
    write_days(tmp_path, 3)
    site = EntrySite((), (), has_access_log=is_on)
    settings = EntrySettings("web", site, (), state_dir=str(tmp_path), run_dir=str(tmp_path / "missing"))
    task = asyncio.create_task(AccessLogCollector(settings, time.monotonic, time.time).run())
    try:
        await until(lambda: list_files(tmp_path) == ({"access.log": 0} if is_on else {}), "the old lines are deleted")
    finally:
        task.cancel()
        await asyncio.wait([task])


@pytest.mark.parametrize("period", [LogPeriod(3), LogPeriod(None, START_S + 2 * DAY_S)])
def test_logs_reads_across_rotations(tmp_path: Path, capsys: pytest.CaptureFixture[str], period: LogPeriod) -> None:
    write_days(tmp_path, 5)
    lines = local.tail_with_rotated(tmp_path / "access.log", period)
    assert [line.split()[1] for line in lines] == list("234")
    postgres_file.print_past(str(tmp_path / "access.log"), period.count, period.since_s, reads_rotated=True)
    assert [json.loads(line)["MESSAGE"] for line in capsys.readouterr().out.splitlines()] == lines
