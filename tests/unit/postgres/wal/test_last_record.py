"""A record that the end of the WAL cuts off is told from a damaged one."""

import struct
from pathlib import Path

from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.wal.spanning_record import WalTail, find_wal_tail

PAGE = 8192
SIZE = 4 * PAGE


def segment(room: Path, number: int, lefts: list[int], words: dict[int, int]) -> Path:
    """Write four pages.  `lefts`: how much of a record continues in each.  `words`: by offset."""
    content = bytearray(SIZE)
    for at, left in enumerate(lefts):
        flags = bool(left) | (2 if at == 0 else 0)
        address = number * SIZE + at * PAGE
        struct.pack_into("=HHIQI", content, at * PAGE, 0xD110, flags, 1, address, left)
    for offset, word in words.items():
        struct.pack_into("=Q", content, offset, word)
    path = room / str(number)
    path.write_bytes(content)
    return path


def tail(room: Path, lefts: list[int], words: dict[int, int]) -> WalTail:
    found = find_wal_tail(segment(room, 1, lefts, words), None)
    assert found is not None
    assert found.end == 2 * SIZE
    return found


def test_only_the_record_that_leaves_the_last_page_is_cut_off(tmp_path: Path) -> None:
    found = tail(tmp_path, [0, 0, 0, 0], {SIZE - 200: 104, SIZE - 96: 97, PAGE - 96: 97})
    assert found.is_next_record_cut_off(Lsn(2 * SIZE - 96))
    assert not found.is_next_record_cut_off(Lsn(2 * SIZE - 200))
    assert not found.is_next_record_cut_off(Lsn(SIZE + PAGE - 96))
    assert not tail(tmp_path, [0, 0, 0, 0], {SIZE - 96: 96}).is_next_record_cut_off(Lsn(2 * SIZE - 96))


def test_a_record_with_a_damaged_length_is_not_cut_off(tmp_path: Path) -> None:
    position = Lsn(2 * SIZE - 200)
    words = {SIZE - 200: 1 << 20, SIZE - 96: 32, SIZE - 88: position}
    assert not tail(tmp_path, [0, 0, 0, 0], words).is_next_record_cut_off(position)


def test_a_long_record_begins_after_the_header_of_its_page(tmp_path: Path) -> None:
    assert tail(tmp_path, [0, 0, 50000, 40000], {PAGE + 24: 60000}).is_next_record_cut_off(Lsn(SIZE + PAGE))
    assert tail(tmp_path, [0, 70000, 60000, 50000], {40: 80000}).is_next_record_cut_off(Lsn(SIZE))


def test_a_record_may_fill_whole_segments_and_an_earlier_one_may_be_read_again(
    tmp_path: Path,
) -> None:
    first = tail(tmp_path, [0, 0, 0, 0], {SIZE - 96: 1 << 20})
    second = find_wal_tail(segment(tmp_path, 2, [90000] * 4, {}), first)
    assert second is not None
    assert second.end == 3 * SIZE
    assert second.is_next_record_cut_off(Lsn(2 * SIZE - 96))
    assert find_wal_tail(tmp_path / "1", second) == second
