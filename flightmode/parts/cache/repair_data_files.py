"""Makes the server's files loadable before it starts.

The data is a snapshot, the logs of the commands since then, and a manifest that lists them.  After a
power cut, a log can end in NUL bytes, and the server refuses it.  Source: Redis' manual, "Persistence".
"""

import mmap
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from flightmode.path_exists import path_exists
from flightmode.pki.private_files import write_private
from flightmode.process import durable_write

DAMAGED: Final = "damaged"
"""This file marks data that has lost more than its last writes."""
_MANIFEST: Final = "appendonly.aof.manifest"
_ROW: Final = re.compile(rb"file (appendonly\.aof\.\d+\.\w+\.\w+) seq \d+ type ([bhi])[ \w]*\n")
_COMMAND: Final = re.compile(rb"(?:#[ -~]*\r\n)*\*([1-9]\d{0,9})(?=\r\n)(?=\r\n\$[45]\r\n((?i:multi|exec))\r\n)?")
_ARGUMENT: Final = re.compile(rb"\r\n\$(\d{1,10})\r\n")
_LATER_COMMAND: Final = re.compile(rb"\*\d+\r\n\$\d+\r\n")


def repair_data_files(directory: Path, program: str) -> Iterator[str]:
    """Keep every command up to the first damage, and yield what was done.  May be repeated.  Raises OSError."""
    if not any(directory.glob("*")):
        return
    files = _read_manifest(directory)
    if not files and (files := _rebuild_manifest(directory)):
        yield f"{directory / _MANIFEST} was unreadable, and is written again"
    if not files or any(each.suffix == ".rdb" and _is_snapshot_damaged(each, program) for each in files):
        durable_write.rename(directory, kept := _clear_place_for_damaged(directory))
        yield f"the data has no readable snapshot, so the server starts without data. The files are in {kept}"
        return
    yield from _cut_logs(directory, [each for each in files if each.suffix == ".aof"])


def _read_manifest(directory: Path) -> list[Path]:
    """Return the files that the server would load, in order.  Empty if the manifest is not whole."""
    path = directory / _MANIFEST
    text = path.read_bytes() if path_exists(path) else b""
    rows = _ROW.findall(text)
    if _ROW.sub(b"", text) or not any(kind == b"i" for _, kind in rows):
        return []
    return [directory / name.decode() for name, kind in rows if kind != b"h"]


def _rebuild_manifest(directory: Path) -> list[Path]:
    """List the files that are there.  Beside two snapshots, a log's commands might be applied twice."""
    bases = list(directory.glob("appendonly.aof.*.base.*"))
    if len(bases) != 1:
        return []
    files = [*bases, *sorted(directory.glob("appendonly.aof.*.incr.aof"), key=_parse_sequence)]
    rows = (f"file {each.name} seq {_parse_sequence(each)} type {'b' if each in bases else 'i'}\n" for each in files)
    write_private(directory / _MANIFEST, "".join(rows))
    return files


def _parse_sequence(path: Path) -> int:
    return int(path.name.split(".")[2])


def _is_snapshot_damaged(path: Path, program: str) -> bool:
    """Only the checker's own verdict counts.  A checker that was killed proves nothing."""
    if not path_exists(path):
        return True
    checker = program.removesuffix("server") + "check-rdb"
    done = subprocess.run([checker, str(path)], capture_output=True, check=False)
    return done.returncode != 0 and b"RDB ERROR DETECTED" in done.stdout


def _cut_logs(directory: Path, logs: Sequence[Path]) -> Iterator[str]:
    for number, log in enumerate(logs):
        end, is_only_tail = _scan_log(log)
        if path_exists(log) and end == _size_bytes(log):
            continue
        later = logs[number + 1 :]
        if not is_only_tail or any(map(_size_bytes, later)):
            write_private(directory / DAMAGED, "")
            kept = _copy_damaged_files(directory)
            yield f"{log} has lost more than its end, so the other server's data comes first. A copy is in {kept}"
        yield f"cutting {_size_bytes(log) - end} unreadable bytes off {log}"
        # The later logs go first, so that an interruption leaves no hidden gap.
        for each in reversed(later):
            _truncate(each, 0)
        _truncate(log, end)
        return


def _copy_damaged_files(directory: Path) -> Path:
    """Refuse a copy that would take over half of the free room, which PostgreSQL needs too."""
    kept = _clear_place_for_damaged(directory)
    lacking = 2 * sum(map(_size_bytes, directory.iterdir())) - shutil.disk_usage(directory).free
    if lacking > 0:
        raise OSError(f"{directory} is damaged, and is copied before its repair: free {lacking // 10**6 + 1:,} MB")
    shutil.copytree(directory, kept)
    for each in (*kept.iterdir(), kept, kept.parent):
        durable_write.sync_path(each)
    return kept


def _scan_log(path: Path) -> tuple[int, bool]:
    """Return the length of the readable part, and whether the rest looks like an unfinished write."""
    if _size_bytes(path) == 0:
        return 0, path_exists(path)
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as log:
        end, damage = find_readable_end(log)
        return end, log[0] != 0 and _LATER_COMMAND.search(log, damage + 1) is None


def find_readable_end(log: bytes | mmap.mmap) -> tuple[int, int]:
    """Return where the last whole command outside a transaction ends, and where the last whole one of all does."""
    end, position, in_transaction = 0, 0, False
    while command := _COMMAND.match(log, position):
        at = command.end()
        for _ in range(int(command[1])):
            if (argument := _ARGUMENT.match(log, at)) is None:
                return end, position
            at = argument.end() + int(argument[1])
        if log[at : at + 2] != b"\r\n":
            break
        position = at + 2
        if command[2]:
            in_transaction = command[2].lower() == b"multi"
        if not in_transaction:
            end = position
    return end, position


def _size_bytes(path: Path) -> int:
    return path.stat().st_size if path_exists(path) else 0


def _truncate(path: Path, size_bytes: int) -> None:
    with path.open("ab") as file:
        file.truncate(size_bytes)
        durable_write.sync_file(file)


def _clear_place_for_damaged(directory: Path) -> Path:
    """Only the newest damaged files are kept, because PostgreSQL needs the same disk."""
    place = directory.with_suffix(f".{DAMAGED}")
    if path_exists(place):
        shutil.rmtree(place)
    return place
