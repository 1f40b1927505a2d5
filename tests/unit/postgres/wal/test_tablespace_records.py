"""The record of a CREATE TABLESPACE is found wherever a page or a segment splits it."""

import struct
from pathlib import Path

import pytest

from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.wal.tablespace_records import TablespaceGate, read_replay_start

PAGE = 8192
SIZE = 2 * PAGE
CREATE = struct.pack("=IIQBBxxIBBI", 40, 730, 0, 0, 5, 0xC0FFEE, 255, 14, 16384) + b"/mnt/fast\0"


def build_heap_record(length: int, row: bytes = b"") -> bytes:
    return (struct.pack("=IIQBBxxI", length, 729, 0, 0, 10, 0xC0FFEE) + row).ljust(length, b"x")


def build_segments(*records: bytes) -> tuple[bytes, bytes]:
    wal = bytearray()
    for record in records:
        for at in range(0, len(record), 8):
            if len(wal) % PAGE == 0:
                is_long, left = len(wal) % SIZE == 0, len(record) - at if at else 0
                header = struct.pack("=HHIQI", 0xD110, bool(left) | 2 * is_long, 1, SIZE + len(wal), left)
                wal += header.ljust(40 if is_long else 24, b"\0")
            wal += record[at : at + 8]
    whole = bytes(wal).ljust(2 * SIZE, b"\0")
    return whole[:SIZE], whole[SIZE:]


def pass_segment(gate: TablespaceGate, room: Path, content: bytes) -> bytes:
    (room / "segment").write_bytes(content)
    gate.cut_segment(room / "segment")
    return (room / "segment").read_bytes()


@pytest.mark.parametrize("start", [400, *range(PAGE - 40, PAGE, 8), PAGE + 400, SIZE - 40])
def test_a_segment_ends_before_a_refused_record(tmp_path: Path, start: int) -> None:
    first, _ = build_segments(build_heap_record(start - 40 - 24 * (start // PAGE)), CREATE)
    gate = TablespaceGate(lambda _: False)
    assert pass_segment(gate, tmp_path, first) == first[:start].ljust(SIZE, b"\0")
    assert gate.refused == Path("/mnt/fast")
    assert pass_segment(TablespaceGate(lambda _: True), tmp_path, first) == first


@pytest.mark.parametrize("start", range(SIZE - 32, SIZE, 8))
def test_the_segment_that_completes_a_refused_record_is_erased_each_time(tmp_path: Path, start: int) -> None:
    first, second = build_segments(build_heap_record(start - 64), CREATE)
    gate = TablespaceGate(lambda _: False)
    assert pass_segment(gate, tmp_path, first) == first
    assert [pass_segment(gate, tmp_path, second) for _ in range(2)] == [bytes(SIZE)] * 2


def test_a_record_that_begins_in_the_servers_own_copy_is_refused_too(tmp_path: Path) -> None:
    first, second = build_segments(build_heap_record(SIZE - 96), CREATE)
    (tmp_path / "000000020000000000000001").write_bytes(first)
    assert pass_segment(TablespaceGate(lambda _: False, pg_wal=tmp_path), tmp_path, second) == bytes(SIZE)


def test_a_row_that_looks_like_the_record_is_left_alone(tmp_path: Path) -> None:
    first, _ = build_segments(build_heap_record(400, CREATE))
    assert pass_segment(TablespaceGate(lambda _: False), tmp_path, first) == first


@pytest.mark.parametrize("label", ["backup_label", "backup_label.old"])
@pytest.mark.parametrize(("start", "is_refused"), [(400, True), (408, False)])
def test_only_a_record_from_the_start_of_the_backup_on_is_refused(
    tmp_path: Path, label: str, start: int, *, is_refused: bool
) -> None:
    first, _ = build_segments(build_heap_record(360), CREATE)
    (tmp_path / label).write_text(f"START WAL LOCATION: {Lsn(SIZE + start)} (file 000000010000000000000001)\n")
    gate = TablespaceGate(lambda _: False, read_replay_start(tmp_path))
    assert (pass_segment(gate, tmp_path, first) != first) is is_refused


def test_an_old_page_of_a_recycled_file_is_left_alone(tmp_path: Path) -> None:
    first, _ = build_segments(build_heap_record(PAGE - 40), CREATE)
    recycled = bytearray(first)
    struct.pack_into("=Q", recycled, PAGE + 8, PAGE)
    assert pass_segment(TablespaceGate(lambda _: False), tmp_path, bytes(recycled)) == recycled


def test_a_record_that_a_crash_left_unfinished_is_left_alone(tmp_path: Path) -> None:
    first, _ = build_segments(build_heap_record(PAGE - 72), CREATE)
    after_crash, _ = build_segments(build_heap_record(PAGE - 40), build_heap_record(48))
    wal = first[:PAGE] + after_crash[PAGE:]
    assert pass_segment(TablespaceGate(lambda _: False), tmp_path, wal) == wal
