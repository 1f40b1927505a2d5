"""Finds the end of the WAL in a data directory, without a server.  The control file has only a lower bound."""

import os
import re
import struct
import tempfile
from pathlib import Path
from typing import Final

from flightmode.errors import DataUnreadable
from flightmode.model.backups.backup_archive import WalSegment
from flightmode.model.wal.longest_history import Copy, build_node_copy
from flightmode.model.wal.lsn import Lsn, find_record_end, skip_page_header
from flightmode.postgres.datadir import controldata, timeline_history
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import build_program_argv
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.process import ProgramUser, run_program

_SEGMENT: Final = re.compile(r"[0-9A-F]{24}")
_LAST_GOOD: Final = re.compile(r"error in WAL record at ([0-9A-F]+/[0-9A-F]+):")
_RECORD: Final = re.compile(r"rmgr: (\w+) +len \(rec/tot\): +\d+/ *(\d+),.*? desc: (\w*)")
_HEADER_BYTES: Final = 24


async def read_local_copy(config: PostgresConfig) -> tuple[Copy, Lsn]:
    """Return how far a recovery gets: to the record before the first one with a wrong checksum.

    A recovery starts at the REDO location, and takes a bad record before the checkpoint for the end of the WAL too.
    Also returns where the next record ends at the earliest.  Raises PostgresError, OSError.
    """
    control = controldata.parse_fields(await run_as_postgres(config, build_program_argv.controldata_argv(config)))
    start = Lsn.parse(control["Latest checkpoint's REDO location"])
    size = int(control["Bytes per WAL segment"])
    with tempfile.TemporaryDirectory(prefix="flightmode-wal-") as links:
        timelines = await run_in_thread(_link_segments, config.data_dir / "pg_wal", Path(links), start // size, size)

        async def dump(since: Lsn, option: str) -> str:
            names = (f"{links}/{WalSegment(1, each).file_name(size)}" for each in (since // size, max(timelines) + 1))
            argv = (str(config.bin_dir / "pg_waldump"), option, f"--start={since}", *names)
            done = await run_program(argv, {"LC_ALL": "C"}, user=ProgramUser(config.uid, config.gid))
            return done.output + done.complaint

        last = Lsn.parse(_require_match(_LAST_GOOD, await dump(start, "--quiet"))[1])
        manager, length, kind = _require_match(_RECORD, await dump(last, "--limit=1")).groups()
        end = find_record_end(last, int(length), size, is_switch=(manager, kind) == ("XLOG", "SWITCH"))
        next_end = await run_in_thread(_find_next_end, Path(links), last, end, size)
    history = await run_in_thread(timeline_history.read_history, config.data_dir, timelines[last // size])
    if history is None:
        raise DataUnreadable(f"pg_wal lacks the history of timeline {timelines[last // size]}")
    return build_node_copy(config.name, history, end), next_end


def _find_next_end(links: Path, last: Lsn, end: Lsn, size: int) -> Lsn:
    """Read the length of the record that is cut off.  Its header counts if it points to `last` (xlogrecord.h)."""
    at = start = skip_page_header(end, size)
    header = b""
    for _ in range(2):
        with (links / WalSegment(1, at // size).file_name(size)).open("rb", buffering=0) as file:
            header += os.pread(file.fileno(), 8, at % size)
        at = skip_page_header(at + 8, size)
    length, _, previous = struct.unpack("=IIQ", header)
    return find_record_end(start, length if previous == last else _HEADER_BYTES, size, is_switch=False)


def _require_match(pattern: re.Pattern[str], said: str) -> re.Match[str]:
    if (found := pattern.search(said)) is None:
        raise DataUnreadable(f"pg_waldump can't find the end of the WAL: {said.strip()}")
    return found


def _link_segments(wal_dir: Path, links: Path, number: int, size: int) -> dict[int, int]:
    """Link the whole segments from `number` on, and return the timeline of each.  The newest timeline wins.

    All links have timeline 1, because pg_waldump follows no fork.  It names its last record only at an
    invalid one, so a file of zeros ends the row.
    """
    links.chmod(0o755)
    paths = (each for each in sorted(wal_dir.iterdir()) if _SEGMENT.fullmatch(each.name))
    newest, timelines = {WalSegment.parse(each.name, size).number: each for each in paths}, {}
    while number in newest and newest[number].stat().st_size == size:
        (links / WalSegment(1, number).file_name(size)).symlink_to(newest[number])
        timelines[number] = WalSegment.parse(newest[number].name, size).timeline
        number += 1
    if not timelines:
        raise DataUnreadable(f"{wal_dir} lacks the segment of the last checkpoint")
    (links / WalSegment(1, number).file_name(size)).symlink_to("/dev/zero")
    return timelines
