"""Fetches the witness's WAL for a restore, into a temporary directory.

The program runs as root, because it reads the node's key.  So it writes where PostgreSQL's user
can put no link.  That user gets the files afterwards.
"""

import asyncio
import hashlib
import os
import shutil
import tempfile
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from flightmode.decide.older_witness_logs import list_logs_with_more
from flightmode.errors import ArchiveError, NoRoomForCopy, WitnessWalUnavailable
from flightmode.model.backups.backup_archive import WalSegment
from flightmode.model.backups.witness_wal import FetchedWal, ListedLog, WitnessLog
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory, history_file_name, parse_history_file
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations
from flightmode.process import ProgramUser
from flightmode.process.drop_root_file_rights import limit_thread_to_user
from flightmode.process.file_lock import try_lock_file
from flightmode.process.symlink_safe_path import GuardedPath
from flightmode.witness_wal.fetch import fetch_wal, list_logs, select_log
from flightmode.witness_wal.last_record import read_wal_end

_ON_DISK: Final = "/var/tmp"
"""/tmp may be in memory."""
_PREFIX: Final = "flightmode-witness-"
_LEAST_BYTES_PER_S: Final = 200_000
_LEAST_FREE: Final = 0.03
_LOOK_S: Final = 0.2
_LIST_S: Final = 5.0
_MOST_OLDER_LOGS: Final = 16


@dataclass(slots=True)
class WitnessLogFetcher:
    """A `WitnessWalSource` that runs `flightmode-wal`."""

    config: PostgresConfig
    sources: Sequence[Sequence[str]]
    """The program's arguments for each store, the newest first.  The first of that cluster counts."""
    list_passphrases: Callable[[], Awaitable[Sequence[str]]]
    patience_s: float
    """How long a source may take.  Each byte that it delivers earns it more time."""
    _home: Path | None = None
    _lock: int | None = None
    """The locked descriptor of `_home`, which tells other runs that it is in use."""
    _files: dict[str, tuple[Lsn, Path]] = field(default_factory=dict)
    """For each segment, the end of the longest log that has it, and that log's file."""
    _failures: list[tuple[Sequence[str], str]] = field(default_factory=list)
    """The sources whose last fetch has failed or broken off, and why."""

    async def fetch_log(self, system_identifier: str, begin: Lsn) -> WitnessLog:
        await asyncio.to_thread(_remove_abandoned_homes, self.config.uid)
        self._failures.clear()
        for source in self.sources:
            try:
                return await self._fetch_from_source(source, system_identifier, begin)
            except (ArchiveError, OSError) as failure:
                self._failures.append((source, failure.message if isinstance(failure, ArchiveError) else str(failure)))
        raise WitnessWalUnavailable(self._failures[0][1] if self._failures else "this machine has no copy of it")

    async def list_unfetched(self) -> list[tuple[ListedLog, str]]:
        found = list[tuple[ListedLog, str]]()
        for source, why in self._failures:
            # A silent witness stops no restore.
            with suppress(WitnessWalUnavailable, TimeoutError):
                async with asyncio.timeout(_LIST_S):
                    found += [(each, why) for each in await list_logs(source)]
        return found

    async def copy_segment(self, name: str, into: Path) -> None:
        await asyncio.to_thread(self._copy_file, name, into)

    def _copy_file(self, name: str, into: Path) -> None:
        try:
            durable_file_operations.copy(self._files[name][1], into)
            durable_file_operations.chown_to_postgres(self.config, into)
        except OSError as failure:
            raise WitnessWalUnavailable(f"the witness's segment {name} can't be copied: {failure}") from None

    def remove_fetched(self) -> None:
        self._files.clear()
        if self._home is not None:
            shutil.rmtree(self._home, ignore_errors=True)
            self._home = None
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None

    async def _fetch_from_source(self, source: Sequence[str], system_identifier: str, begin: Lsn) -> WitnessLog:
        self.remove_fetched()
        passphrases = await self.list_passphrases()
        with limit_thread_to_user(0, 0):
            home = self._home = Path(tempfile.mkdtemp(prefix=_PREFIX, dir=_ON_DISK))
            self._lock = _lock_directory(home)
        try:
            secrets = _write_secrets(home, passphrases)
            fetched = await self._fetch_in_time(source, secrets, home / "wal", begin)
            if fetched.system_identifier != system_identifier:
                raise WitnessWalUnavailable("it is another cluster's")
            if fetched.problem is not None:
                self._failures.append((source, fetched.problem))
            older, unread = await self._fetch_older(source, secrets, home, fetched, begin)
        finally:
            self._hand_over(home)
        try:
            log = await self._read_log(home / "wal", fetched)
        except WitnessWalUnavailable as failure:
            history = _read_history(GuardedPath(home / "wal"), fetched)
            log = WitnessLog(system_identifier, history, fetched.segment_bytes, {}, NOWHERE)
            unread.append((fetched.end, failure.message))
        for place, each in older.items():
            try:
                log = replace(log, older=(*log.older, await self._read_log(place, each)))
            except WitnessWalUnavailable as failure:
                unread.append((each.end, failure.message))
        unread_end, problem = max(unread) if unread else (NOWHERE, None)
        log = replace(log, unread_problem=problem, unread_end=unread_end)
        if log.longest_end == NOWHERE:
            raise WitnessWalUnavailable("it has no complete record")
        return log

    async def _read_log(self, place: Path, fetched: FetchedWal) -> WitnessLog:
        end = await read_wal_end(self.config.bin_dir, place, fetched, ProgramUser(self.config.uid, self.config.gid))
        log = await asyncio.to_thread(_describe_log, GuardedPath(place), fetched, end.position if end else NOWHERE)
        await asyncio.to_thread(self._add_files, place, log)
        return log

    def _add_files(self, place: Path, log: WitnessLog) -> None:
        """Raises WitnessWalUnavailable if the log differs from one that it overlaps."""
        size = log.segment_bytes
        for name in log.checksums.keys() & self._files.keys():
            end, path = self._files[name]
            shared = max(0, min(end, log.end) - WalSegment.parse(name, size).start_lsn(size))
            if GuardedPath(path).read_bytes()[:shared] != GuardedPath(place / name).read_bytes()[:shared]:
                raise WitnessWalUnavailable(f"two logs differ in the segment {name}")
        for name in log.checksums:
            if name not in self._files or self._files[name][0] < log.end:
                self._files[name] = log.end, place / name

    async def _fetch_older(
        self, source: Sequence[str], secrets: Sequence[Path], home: Path, newest: FetchedWal, begin: Lsn
    ) -> tuple[dict[Path, FetchedWal], list[tuple[Lsn, str]]]:
        """Fetch each log with WAL that the newest lacks.  Also return the end of each that fails, and why."""
        with limit_thread_to_user(0, 0):
            history = _read_history(home / "wal", newest)
        try:
            async with asyncio.timeout(self.patience_s):
                chosen = list_logs_with_more(await list_logs(source), newest, history, begin)
        except WitnessWalUnavailable, TimeoutError:
            return {}, [(history.ancestors[-1].end if history.ancestors else NOWHERE, "it has not listed its logs")]
        found = dict[Path, FetchedWal]()
        unread = [(end, f"only {_MOST_OLDER_LOGS} are read") for _, end in chosen[_MOST_OLDER_LOGS:]]
        for at, (log, end) in enumerate(chosen[:_MOST_OLDER_LOGS]):
            place = home / f"wal-{at}"
            try:
                if log.may_differ:
                    raise WitnessWalUnavailable("it may have WAL that a later primary has replaced")
                got = await self._fetch_in_time(select_log(source, log), secrets, place, begin)
                with limit_thread_to_user(0, 0):
                    is_ancestor = _read_history(place, got) == history.truncate_at(log.timeline)
                    if not is_ancestor or got.system_identifier != newest.system_identifier:
                        raise WitnessWalUnavailable("it has another history")
                    found[place] = _cut_log(place, got, end)
                if got.end < end:
                    raise WitnessWalUnavailable(got.problem or f"it ends at {got.end}")
            except WitnessWalUnavailable as failure:
                unread.append((end, f"log {log.number}: {failure.message}"))
        return found, unread

    async def _fetch_in_time(
        self, source: Sequence[str], secrets: Sequence[Path], into: Path, begin: Lsn
    ) -> FetchedWal:
        """Only proven WAL is written, so a witness can't earn time with other bytes."""
        began_s, task = time.monotonic(), asyncio.create_task(fetch_wal(source, secrets, into, begin))
        try:
            while not (await asyncio.wait({task}, timeout=_LOOK_S))[0]:
                delivered = _count_bytes(into)
                if (took_s := time.monotonic() - began_s) > self.patience_s + delivered / _LEAST_BYTES_PER_S:
                    raise WitnessWalUnavailable(f"it has not arrived within {took_s:.0f} s")
                disk = shutil.disk_usage(into.parent)
                if disk.free < disk.total * _LEAST_FREE:
                    raise NoRoomForCopy(f"{_ON_DISK} has no room for it")
            return task.result()
        finally:
            task.cancel()
            await asyncio.wait({task})

    def _hand_over(self, home: Path) -> None:
        """Delete the secrets, and give the rest to PostgreSQL's user, the outer directory last."""
        with limit_thread_to_user(0, 0):
            for each in home.glob("secret-*"):
                each.unlink()
            for each in (*home.glob("wal*/*"), *home.glob("wal*"), home):
                durable_file_operations.chown_to_postgres(self.config, each)


def _cut_log(place: Path, fetched: FetchedWal, end: Lsn) -> FetchedWal:
    """Erase the WAL after `end`.  A recovery along the log's own timeline would not stop at the fork."""
    size = fetched.segment_bytes
    for path in place.glob("?" * 24):
        if (kept := end - WalSegment.parse(path.name, size).start_lsn(size)) <= 0:
            path.unlink()
        elif kept < size and end < fetched.end:
            os.truncate(path, kept)
            os.truncate(path, size)
    return replace(fetched, end=min(end, fetched.end), problem=None)


def _lock_directory(path: Path) -> int:
    """Return a descriptor that holds the lock.  Raises OSError, also if another run has it."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    if not try_lock_file(descriptor):
        os.close(descriptor)
        raise BlockingIOError(f"{path} is in use")
    return descriptor


def _remove_abandoned_homes(postgres_uid: int) -> None:
    """Remove the plain WAL and the passphrases that a killed run has left."""
    with limit_thread_to_user(0, 0):
        for home in Path(_ON_DISK).glob(f"{_PREFIX}*"):
            with suppress(OSError):
                # An empty one may be new, and not locked yet.
                if home.lstat().st_uid in (os.geteuid(), postgres_uid) and any(home.iterdir()):
                    lock = _lock_directory(home)
                    shutil.rmtree(home, ignore_errors=True)
                    os.close(lock)


def _count_bytes(directory: Path) -> int:
    return sum(each.stat().st_size for each in directory.glob("*"))


def _write_secrets(home: Path, passphrases: Sequence[str]) -> list[Path]:
    paths = [home / f"secret-{number}" for number in range(len(passphrases))]
    with limit_thread_to_user(0, 0):
        for path, passphrase in zip(paths, passphrases, strict=True):
            with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
                file.write(passphrase)
    return paths


def _describe_log(directory: Path, fetched: FetchedWal, end: Lsn) -> WitnessLog:
    checksums = {}
    for name in (each.name for each in directory.iterdir() if not each.suffix):
        with (directory / name).open("rb") as file:
            checksums[name] = hashlib.file_digest(file, "sha1").hexdigest()
    history = _read_history(directory, fetched)
    return WitnessLog(fetched.system_identifier, history, fetched.segment_bytes, checksums, end, fetched.problem)


def _read_history(directory: Path, fetched: FetchedWal) -> TimelineHistory:
    text = (directory / history_file_name(fetched.timeline)).read_text() if fetched.timeline > 1 else ""
    return parse_history_file(fetched.timeline, text)
