"""Timelines, from the files of pg_wal."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.postgres.datadir import timeline_history
from flightmode.postgres.settings import PostgresConfig
from tests.unit.postgres.sample_node import CONFIG

TEXT = "1\t0/3000148\tno recovery target specified\n\n# a remark\n2\t1/0\tbefore 2000-01-01 00:00:00\n"
MIB = 1 << 20


def test_a_history_file_is_read() -> None:
    expected = (TimelineSwitch(1, Lsn(0x3000148)), TimelineSwitch(2, Lsn(1 << 32)))
    assert timeline_history.parse_history_file(3, TEXT) == TimelineHistory(3, expected)


def test_the_first_timeline_has_no_file(tmp_path: Path) -> None:
    assert timeline_history.read_history(tmp_path, 1) == TimelineHistory(1)


def test_a_file_that_is_not_there_yet_is_no_history(tmp_path: Path) -> None:
    assert timeline_history.read_history(tmp_path, 2) is None


def test_positions_up_to_the_switch_belong_to_it_and_no_other() -> None:
    known = timeline_history.parse_history_file(3, TEXT)
    assert known.contains_position(1, Lsn(0x3000148))
    assert not known.contains_position(1, Lsn(0x3000149))
    assert known.contains_position(3, Lsn(9 << 32))
    assert not known.contains_position(4, Lsn(1))


@pytest.mark.parametrize(
    ("position", "timeline"),
    [("0/3000148", 2), ("0/4000000", 2), ("0/4000001", 1), ("0/2800000", 1), ("7/0", 0)],
)
def test_the_timeline_of_received_wal_is_that_of_its_segment(tmp_path: Path, position: str, timeline: int) -> None:
    wal = tmp_path / "pg_wal"
    wal.mkdir()
    for name in (
        "000000010000000000000002",
        "000000010000000000000003",
        "000000020000000000000003",
        "000000010000000000000004",
        "000000030000000000000003.partial",
        "00000009.history",
    ):
        (wal / name).touch()
    assert timeline_history.received_timeline(tmp_path, Lsn.parse(position), 16 * MIB) == timeline


def test_segments_may_have_another_size(tmp_path: Path) -> None:
    (tmp_path / "pg_wal").mkdir()
    (tmp_path / "pg_wal" / "000000050000000100000003").touch()
    assert timeline_history.received_timeline(tmp_path, Lsn((1 << 32) + 3 * 64 * MIB + 9), 64 * MIB) == 5
    assert timeline_history.received_timeline(tmp_path, NOWHERE, 64 * MIB) == 0


def with_real_files(data_dir: Path, *timelines: int) -> PostgresConfig:
    (data_dir / "pg_wal").mkdir()
    for timeline in timelines:
        (data_dir / "pg_wal" / f"{timeline:08X}.history").write_text(TEXT)
    return replace(CONFIG, data_dir=data_dir, uid=os.getuid(), gid=os.getgid())


def placeholders(data_dir: Path) -> list[int]:
    paths = (data_dir / "pg_wal").iterdir()
    return sorted(int(path.name[:8], 16) for path in paths if not path.read_text())


def test_a_placeholder_is_no_history_and_replaces_no_real_file(tmp_path: Path) -> None:
    timeline_history.add_placeholders(with_real_files(tmp_path, 10), (9, 10, 11))
    assert placeholders(tmp_path) == [9, 11]
    assert timeline_history.read_history(tmp_path, 11) is None
    assert timeline_history.newest_timeline(tmp_path) == 10


def test_only_placeholders_that_lead_to_a_real_file_stay(tmp_path: Path) -> None:
    timeline_history.add_placeholders(with_real_files(tmp_path, 4, 9), (2, 3, 5, 6, 10, 11))
    timeline_history.remove_trailing_placeholders(tmp_path)
    assert placeholders(tmp_path) == [2, 3]


def test_a_primary_gets_placeholders_for_skipped_numbers_and_not_for_ancestors(
    tmp_path: Path,
) -> None:
    config = with_real_files(tmp_path, 4, 6)
    timeline_history.add_placeholders(config, (7,))
    timeline_history.sync_placeholders(config, 6)
    assert placeholders(tmp_path) == [3, 5]
