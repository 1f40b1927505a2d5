"""Finds the end of the WAL in a data directory, without a server.  The control file has only a lower bound."""

import re
import tempfile
from pathlib import Path
from typing import Final

from flightmode.errors import DataUnreadable
from flightmode.model.backup_archive import WalSegment
from flightmode.model.longest_history import Copy, build_node_copy
from flightmode.model.lsn import Lsn, find_record_end
from flightmode.postgres.datadir import controldata, timeline_history
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import build_program_argv
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.process import ProgramUser, run_program

_SEGMENT: Final = re.compile(r"[0-9A-F]{24}")
_LAST_GOOD: Final = re.compile(r"error in WAL record at ([0-9A-F]+/[0-9A-F]+):")
_RECORD: Final = re.compile(r"rmgr: (\w+) +len \(rec/tot\): +\d+/ *(\d+),.*? desc: (\w*)")


async def read_local_copy(config: PostgresConfig) -> Copy:
    """Return how far a recovery gets: to the last record after the checkpoint whose checksum is right.

    Raises PostgresError, OSError.
    """
    control = controldata.parse_fields(await run_as_postgres(config, build_program_argv.controldata_argv(config)))
    start, size = Lsn.parse(control["Latest checkpoint location"]), int(control["Bytes per WAL segment"])
    with tempfile.TemporaryDirectory(prefix="flightmode-wal-") as links:
        timelines = await run_in_thread(_link_segments, config.data_dir / "pg_wal", Path(links), start // size, size)

        async def dump(since: Lsn, option: str) -> str:
            names = (f"{links}/{WalSegment(1, each).file_name(size)}" for each in (since // size, max(timelines) + 1))
            argv = (str(config.bin_dir / "pg_waldump"), option, f"--start={since}", *names)
            done = await run_program(argv, {"LC_ALL": "C"}, user=ProgramUser(config.uid, config.gid))
            return done.output + done.complaint

        last = Lsn.parse(_require_match(_LAST_GOOD, await dump(start, "--quiet"))[1])
        manager, length, kind = _require_match(_RECORD, await dump(last, "--limit=1")).groups()
    history = await run_in_thread(timeline_history.read_history, config.data_dir, timelines[last // size])
    if history is None:
        raise DataUnreadable(f"pg_wal lacks the history of timeline {timelines[last // size]}")
    end = find_record_end(last, int(length), size, is_switch=(manager, kind) == ("XLOG", "SWITCH"))
    return build_node_copy(config.name, history, end)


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
