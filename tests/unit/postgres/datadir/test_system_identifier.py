"""Tests how the system identifier in pg_control is replaced, with a valid checksum."""

import struct
from pathlib import Path

import pytest

from flightmode.errors import DataUnreadable
from flightmode.postgres.datadir.system_identifier import prefix_checksums, read_system_identifier, replace_identifier
from tests.unit.postgres.datadir.control_file import write_control_file


def test_checksums_are_those_of_postgres() -> None:
    """The check value of CRC-32C (RFC 3720, B.4 has more)."""
    assert prefix_checksums(b"123456789")[-1] == 0xE3069283


def test_the_identifier_changes_and_nothing_else_does() -> None:
    body = struct.pack("=Q", 7) + bytes(range(200)) + bytes(80)
    control = body + struct.pack("=I", prefix_checksums(body)[-1]) + bytes(8192 - len(body) - 4)
    changed = replace_identifier(control, 9)
    assert len(changed) == 8192
    assert changed[:8] == struct.pack("=Q", 9)
    assert changed[8 : len(body)] == body[8:]
    assert changed[len(body) :][:4] == struct.pack("=I", prefix_checksums(changed[: len(body)])[-1])
    assert replace_identifier(changed, 7) == control


@pytest.mark.parametrize("damage", ["empty", "zeroed", "a flipped bit", "cut short", "missing"])
def test_a_damaged_file_names_no_cluster(damage: str, tmp_path: Path) -> None:
    path = write_control_file(tmp_path, 7)
    assert read_system_identifier(tmp_path) == "7"
    sound = path.read_bytes()
    contents = {"empty": b"", "zeroed": bytes(8192), "a flipped bit": b"\x06" + sound[1:], "cut short": sound[:100]}
    path.unlink() if damage == "missing" else path.write_bytes(contents[damage])
    assert read_system_identifier(tmp_path) is None


def test_a_file_that_is_damaged_is_left_as_it_is() -> None:
    with pytest.raises(DataUnreadable):
        replace_identifier(b"x" * 8192, 9)
