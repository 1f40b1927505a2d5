"""Finds the last complete record and the last commit of fetched WAL, with pg_waldump."""

import asyncio
import re
import tempfile
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from flightmode.errors import WitnessWalUnavailable
from flightmode.model.backups.backup_archive import WalCommit
from flightmode.model.backups.witness_wal import FetchedWal, FetchedWalEnd
from flightmode.model.wal.lsn import WAL_PAGE_BYTES, Lsn, find_record_end
from flightmode.process import ProgramUser, run_program

_ENVIRONMENT: Final = {"LC_ALL": "C", "TZ": "UTC"}
_SEGMENT: Final = re.compile(r"[0-9A-F]{24}")
_RANGE: Final = re.compile(r"WAL statistics between \S+ and (\S+):")
_RECORD: Final = re.compile(
    r"^rmgr: (\w+) +len \(rec/tot\): +\d+/ *(\d+), tx: +\d+, lsn: ([0-9A-F]+/[0-9A-F]+), prev \S+ desc: (\w*)",
    re.MULTILINE,
)
_COMMIT: Final = re.compile(r"lsn: (\S+), prev \S+ desc: COMMIT(?:_PREPARED \d+:)? ([\d-]+ [\d:.]+) UTC")
_CUT_OFF: Final = re.compile(r"could not find a valid record after [0-9A-F/]+$|missing contrecord at [0-9A-F/]+$")
"""What pg_waldump says if the WAL only ends inside a record.  Any other failure is damage."""


async def read_wal_end(
    bin_dir: Path, directory: Path, fetched: FetchedWal, user: ProgramUser | None = None
) -> FetchedWalEnd | None:
    """Read the WAL in `directory`, from `fetched.begin` to `fetched.end`.  None: no record is complete.

    It checks each record's checksum, runs as `user` or the caller, and changes nothing.  A commit whose
    record begins before `fetched.begin` is not seen.

    Raises WitnessWalUnavailable if a file is missing or a record is damaged.
    """
    try:
        with tempfile.TemporaryDirectory(prefix="flightmode-wal-") as name:
            links = Path(name)
            await asyncio.to_thread(_link_as_one_timeline, directory, links)
            found = _RANGE.search(await _run_waldump(bin_dir, links, fetched.begin, fetched.end, "--stats", user))
            end = Lsn.parse(found[1]) if found else await _find_end_in_listing(bin_dir, links, fetched, user)
            if end is None:
                return None
            return FetchedWalEnd(end, await _find_last_commit(bin_dir, links, fetched, user))
    except OSError as failure:
        raise WitnessWalUnavailable(f"can't read the witness's WAL: {failure}") from None


def _link_as_one_timeline(directory: Path, links: Path) -> None:
    """Link each segment under timeline 1, because pg_waldump follows no fork.  The newest timeline wins."""
    links.chmod(0o755)
    newest = {path.name[8:]: path for path in sorted(directory.iterdir()) if _SEGMENT.fullmatch(path.name)}
    for place, path in newest.items():
        (links / f"00000001{place}").symlink_to(path.absolute())


async def _find_end_in_listing(bin_dir: Path, links: Path, fetched: FetchedWal, user: ProgramUser | None) -> Lsn | None:
    """Find the end from the last records' lengths.  PostgreSQL 14's statistics don't name it."""
    begin, step, size = fetched.end, 1 << 16, fetched.segment_bytes
    while begin > fetched.begin:
        begin = Lsn(max(fetched.begin, (begin - step) // WAL_PAGE_BYTES * WAL_PAGE_BYTES))
        listed, ends = await _run_waldump(bin_dir, links, begin, fetched.end, "--bkp-details", user), []
        for manager, length, lsn, kind in _RECORD.findall(listed):
            # A record's description may hold a client's text, which can look like another record.
            if int(length) <= fetched.end - Lsn.parse(lsn):
                is_switch = (manager, kind) == ("XLOG", "SWITCH")
                ends.append(find_record_end(Lsn.parse(lsn), int(length), size, is_switch=is_switch))
        if ends:
            return Lsn(max(ends))
        step *= 2
    return None


async def _find_last_commit(
    bin_dir: Path, links: Path, fetched: FetchedWal, user: ProgramUser | None
) -> WalCommit | None:
    """Search backwards in growing steps, so that a long log's commits are never all in memory."""
    begin, step = fetched.end, 1 << 20
    while begin > fetched.begin:
        begin = Lsn(max(fetched.begin, (begin - step) // fetched.segment_bytes * fetched.segment_bytes))
        listed = await _run_waldump(bin_dir, links, begin, fetched.end, "--rmgr=Transaction", user)
        if commits := _COMMIT.findall(listed):
            lsn, at = commits[-1]
            return WalCommit(Lsn.parse(lsn), datetime.fromisoformat(at).replace(tzinfo=UTC).timestamp())
        step *= 2
    return None


async def _run_waldump(bin_dir: Path, links: Path, begin: Lsn, end: Lsn, option: str, user: ProgramUser | None) -> str:
    argv = (str(bin_dir / "pg_waldump"), option, f"--path={links}", f"--start={begin}", f"--end={end}")
    result = await run_program(argv, _ENVIRONMENT, user=user)
    complaint = result.complaint.strip()
    if result.status != 0 and not _CUT_OFF.search(complaint):
        raise WitnessWalUnavailable(f"the witness's WAL is damaged: {complaint or f'exit status {result.status}'}")
    return result.output
