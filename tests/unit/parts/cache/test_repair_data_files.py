"""Where a log of commands is cut."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.parts.cache.repair_data_files import DAMAGED, find_readable_end, repair_data_files

PUSH = b"*3\r\n$5\r\nRPUSH\r\n$1\r\nq\r\n$4\r\n\r\n\0\0\r\n"
BLOCK = b"*1\r\n$5\r\nMULTI\r\n" + PUSH + b"*1\r\n$4\r\nexec\r\n"


@pytest.mark.parametrize("padding", [b"", bytes(100)])
def test_a_log_that_is_torn_at_any_byte_keeps_its_whole_commands_and_transactions(padding: bytes) -> None:
    log = PUSH + BLOCK + PUSH
    ends = (0, len(PUSH), len(PUSH + BLOCK), len(log))
    for size in range(len(log) + 1):
        assert find_readable_end(log[:size] + padding)[0] == max(each for each in ends if each <= size)


@pytest.mark.parametrize(
    ("before", "after", "is_damaged"),
    [
        ((PUSH, BLOCK), (PUSH, BLOCK), False),
        ((PUSH, PUSH + BLOCK[:-3] + bytes(9)), (PUSH, PUSH), False),
        ((PUSH + bytes(9), b""), (PUSH, b""), False),
        ((PUSH + bytes(9), PUSH), (PUSH, b""), True),
        ((PUSH, PUSH + bytes(9) + PUSH), (PUSH, PUSH), True),
        ((PUSH, bytes(99)), (PUSH, b""), True),
    ],
)
def test_nothing_behind_a_gap_is_applied_and_such_a_loss_is_marked(
    tmp_path: Path, before: tuple[bytes, ...], after: tuple[bytes, ...], is_damaged: bool
) -> None:
    (data := tmp_path / "data").mkdir()
    (data / "appendonly.aof.1.base.aof").touch()
    logs = [data / f"appendonly.aof.{number}.incr.aof" for number in (9, 10)]
    for log, content in zip(logs, before, strict=True):
        log.write_bytes(content)
    assert list(repair_data_files(data, "redis-server"))
    assert tuple(each.read_bytes() for each in logs) == after
    assert (data / DAMAGED).exists() == (tmp_path / "data.damaged").exists() == is_damaged
    assert not list(repair_data_files(data, "redis-server"))


def test_the_copy_of_damaged_files_does_not_fill_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (data := tmp_path / "data").mkdir()
    (log := data / "appendonly.aof.1.base.aof").write_bytes(bytes(99) + PUSH)
    monkeypatch.setattr("shutil.disk_usage", Mock(return_value=Mock(free=200)))
    with pytest.raises(OSError, match="free 1 MB"):
        list(repair_data_files(data, "redis-server"))
    assert (log.read_bytes(), list(tmp_path.iterdir())) == (bytes(99) + PUSH, [data])
