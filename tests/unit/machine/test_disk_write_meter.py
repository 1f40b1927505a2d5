"""A disk counts as slow only while nearly all of its writes are."""

from collections.abc import Iterable
from pathlib import Path

import pytest

from flightmode.machine import disk_write_meter
from flightmode.machine.disk_write_meter import DiskWriteMeter
from flightmode.model.cluster.slow_disk import SlowDisk
from tests.wait import until

FAST_S = 0.002


def record_writes(meter: DiskWriteMeter, durations_s: Iterable[float]) -> list[bool]:
    """Return whether the disk counts as slow after each write."""
    verdicts = []
    for duration_s in durations_s:
        meter.record_write(duration_s, "/dev/sda1")
        verdicts.append(meter.slow_disk is not None)
    return verdicts


@pytest.mark.parametrize(
    "durations_s",
    [[60.0] + [FAST_S] * 5, [2.0] * 15 + [FAST_S] * 20, [0.2], [1.0, FAST_S]],
    ids=["one stall", "a burst", "a busy disk", "a neighbour that comes and goes"],
)
def test_an_ordinary_day_is_not_reported(durations_s: list[float]) -> None:
    assert not any(record_writes(DiskWriteMeter(Path("/wal"), 0.025), durations_s * 30))


def test_a_slow_disk_is_reported_without_a_break_until_it_is_fast_again() -> None:
    meter = DiskWriteMeter(Path("/wal"), 0.025)
    assert record_writes(meter, [1.0] * 16) == [False] * 15 + [True]
    assert all(record_writes(meter, [1.0, FAST_S] * 30 + [1.0] * 20))
    assert meter.slow_disk == SlowDisk("/wal", "/dev/sda1", 1.0)
    assert record_writes(meter, [FAST_S] * 16) == [True] * 15 + [False]


def test_a_disk_that_the_owner_has_accepted_is_not_reported() -> None:
    assert not any(record_writes(DiskWriteMeter(Path("/wal"), 0.4), [0.5] * 30))


@pytest.mark.slow
async def test_it_leaves_no_file_and_follows_a_directory_that_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_write_meter, "EVERY_S", 0.001)
    monkeypatch.setattr(disk_write_meter, "_SLOW_S", 0.0)
    directory = tmp_path / "pg_wal"
    meter = DiskWriteMeter(directory, 0.0)
    with meter.running():
        for _ in range(2):
            directory.mkdir()
            await until(lambda: meter.slow_disk, "a report")
            directory.rmdir()
            await until(lambda: meter.slow_disk is None, "the report to end")
