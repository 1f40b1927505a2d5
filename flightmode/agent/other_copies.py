"""Reads the witness and both storages for a node that lacks WAL, and puts their files in place."""

import asyncio
import math
import os
import shutil
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from flightmode.backups.port import BackupArchive, read_catalog
from flightmode.backups.rules.restore_source import build_storage_copy
from flightmode.decide.older_witness_logs import choose_older_logs, may_lack_older_wal
from flightmode.errors import (
    ArchiveError,
    ArchiveUnreachable,
    FlightmodeError,
    NoBackups,
    StandbyIncomplete,
    WitnessWalUnavailable,
)
from flightmode.model.backups.backup_archive import AT_ONCE, BackupCatalog, expected_segments, segment_in_history
from flightmode.model.backups.witness_wal import FetchedWal, ListedLog, StandbyWal
from flightmode.model.wal.copy_survey import THIS_NODE, WITNESS_COPY, CopySurvey
from flightmode.model.wal.longest_history import Copy, LongestHistory, Piece, SilentCopy, WalRange, find_shared_end
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory, history_file_name, parse_history_file
from flightmode.path_exists import path_exists
from flightmode.postgres.datadir import rebuild_from_backup
from flightmode.postgres.datadir.preserve_wal_across_rewind import remove_saved_segments, saved_wal_dir
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system.durable_file_operations import create_empty_directory
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.postgres.wal import add_to_standby
from flightmode.witness_wal.fetch import fetch_wal, list_logs, select_log
from flightmode.witness_wal.last_record import read_wal_end

_FETCH_S: Final = 30.0
_SLOWEST_BYTES_PER_S: Final = 100_000
"""A fetch may take `_FETCH_S`, and the time that its WAL needs at this speed."""
_LOOK_S: Final = 1.0
_SILENT_S: Final = 15.0
"""A storage that takes longer for its first answer is silent.  `flightmode-wal` gives the witness the same time."""
_LIST_S: Final = 120.0
_MOST_OLDER_LOGS: Final = 16
"""A witness must not hold up a failover with an endless list."""
_LEAST_REBUILD_BYTES: Final = 1 << 30


@dataclass(slots=True)
class WitnessAndStorages:
    """Implements `port.OtherCopies`."""

    read_config: Callable[[], PostgresConfig]
    source: Sequence[str] | None
    """The arguments with which `flightmode-wal` reads the witness.  None: there is no witness."""
    secret_file: Path
    storages: Mapping[str, Callable[[], BackupArchive | None]]
    disk_floor: float
    """A node with a smaller share of free space does not claim."""
    _place: Path = field(init=False)
    _size: int = field(init=False)
    _copies: dict[str, Copy] = field(default_factory=dict)
    _stored: dict[str, tuple[BackupArchive, BackupCatalog]] = field(default_factory=dict)

    async def await_replay(self, until: Lsn | None = None) -> StandbyWal:
        return await add_to_standby.await_replay(self.read_config(), until)

    async def survey(
        self, standby: StandbyWal, *, asks_witness: bool, within_s: float = math.inf, unasked: tuple[str, ...] = ()
    ) -> CopySurvey:
        config = self.read_config()
        await self.remove_fetched()
        # The fetch of an agent that was killed may still write to its own directory.
        self._place = saved_wal_dir(config.data_dir) / uuid.uuid4().hex
        for each in (self._place.parent, self._place, *(self._locate_files(name) for name in self.storages)):
            await run_in_thread(create_empty_directory, config, each)
        self._size = await add_to_standby.read_segment_bytes(config)
        asked = [name for name in self.storages if name not in unasked]
        storage_queries = asyncio.gather(*(self._ask_storage(name, standby, min(within_s, _LIST_S)) for name in asked))
        skipped = [
            SilentCopy(name, "it has not answered") for name in (WITNESS_COPY, *self.storages) if name in unasked
        ]
        try:
            has_witness = asks_witness and self.source and WITNESS_COPY not in unasked
            ask_witness = self._ask_witness if math.isinf(within_s) else self._ask_witness_for_end
            witness_survey = await ask_witness(standby, within_s) if has_witness else CopySurvey()
            # An older log comes last, so that it only gives what no other copy has.
            stored = [each for each in await storage_queries if each is not None]
            copies = (*witness_survey.copies[:1], *stored, *witness_survey.copies[1:], *skipped)
        finally:
            storage_queries.cancel()
            await asyncio.gather(storage_queries, return_exceptions=True)
        self._copies = {each.name: each for each in copies if isinstance(each, Copy)}
        sizes = (each.database_bytes for _, catalog in self._stored.values() for each in catalog.contents.complete)
        return replace(witness_survey, copies=copies, rebuild_bytes=max([_LEAST_REBUILD_BYTES, *sizes]))

    def _locate_files(self, copy: str) -> Path:
        return self._place / copy.replace(" ", "-")

    async def _ask_storage(self, name: str, standby: StandbyWal, within_s: float) -> Copy | SilentCopy | None:
        """Return what a storage holds.  None: the cluster has no such storage."""
        try:
            if (archive := await run_in_thread(self.storages[name])) is None:
                return None
            if within_s > _SILENT_S:
                # A long listing gets its time only from a storage that has shown a sign of life.
                async with asyncio.timeout(_SILENT_S):
                    await archive.read_lineage()
            async with asyncio.timeout(within_s):
                catalog = await read_catalog(archive)
        except NoBackups:
            return None
        except TimeoutError:
            return SilentCopy(name, "it did not answer in time")
        except FlightmodeError as failure:
            return SilentCopy(name, failure.message)
        if catalog.contents.system_identifier != standby.system_identifier:
            return SilentCopy(name, "it shows no backups of this database")
        catalog = replace(catalog, contents=replace(catalog.contents, segment_bytes=self._size))
        self._stored[name] = archive, catalog
        return build_storage_copy(name, catalog)

    async def _ask_witness_for_end(self, standby: StandbyWal, within_s: float) -> CopySurvey:
        """Take the end from the witness's list of logs, because a fetch over a slow link may never end in time."""
        until_s = time.monotonic() + within_s
        try:
            async with asyncio.timeout(within_s):
                logs = await list_logs(self.source or ())
        except (WitnessWalUnavailable, TimeoutError) as failure:
            return CopySurvey((SilentCopy(WITNESS_COPY, str(failure) or "it did not answer in time"),))
        ours = [log for log in logs if log.system_identifier == standby.system_identifier and log.begin < log.end]
        current = [log for log in ours if log is ours[-1] or not log.may_differ]
        if all(log.timeline <= standby.history.timeline for log in current):
            wal = tuple(WalRange(log.begin, log.end) for log in current if log.timeline == standby.history.timeline)
            return CopySurvey((Copy(WITNESS_COPY, standby.history, wal),))
        # Only a fetch shows the history of a later timeline.
        fetched = await self._ask_witness(standby, until_s - time.monotonic())
        first = fetched.copies[0]
        return CopySurvey(witness_damage=first.why) if isinstance(first, SilentCopy) else fetched

    async def _ask_witness(self, standby: StandbyWal, within_s: float) -> CopySurvey:
        place, has_more = self._locate_files(WITNESS_COPY), False
        since, until_s = Lsn(standby.end - 1), time.monotonic() + within_s
        try:
            log, history = await self._fetch_log(place, since, within_s)
            is_diverged = find_shared_end(standby.newest_history, history, standby.end) < standby.end
            if is_diverged and history.timeline >= standby.history.timeline:
                has_more = log.end > find_shared_end(standby.history, history, standby.end)
                # A rebuild needs the WAL from the end of the backups on.
                await run_in_thread(shutil.rmtree, place)
                since = NOWHERE
                log, history = await self._fetch_log(place, since, within_s)
        except WitnessWalUnavailable as failure:
            # The first segment may hold only what the standby has.
            has_more = has_more or len(await run_in_thread(_list_segment_sizes, place)) > 1
            return CopySurvey((SilentCopy(WITNESS_COPY, failure.message),), failure.message if has_more else None)
        if log.system_identifier != standby.system_identifier:
            return CopySurvey((SilentCopy(WITNESS_COPY, "its newest WAL is of another database"),))
        older = await self._ask_older_logs(log, history, since, until_s)
        damage = None if log.problem is None else f"the witness's WAL broke off at {log.end}: {log.problem}"
        if damage is not None and not has_more and log.end <= find_shared_end(standby.history, history, standby.end):
            return CopySurvey((SilentCopy(WITNESS_COPY, damage), *older))
        return CopySurvey((Copy(WITNESS_COPY, history, (WalRange(log.begin, log.end),)), *older), damage)

    async def _ask_older_logs(
        self, newest: FetchedWal, history: TimelineHistory, since: Lsn, until_s: float
    ) -> list[Copy | SilentCopy]:
        """Each is a copy of its own, because a storage may fill the hole after it."""
        if not may_lack_older_wal(newest, history, since):
            return []
        try:
            async with asyncio.timeout(min(until_s - time.monotonic(), _FETCH_S)):
                chosen = choose_older_logs(await list_logs(self.source or ()), newest, history, since)
        except WitnessWalUnavailable, TimeoutError:
            return [SilentCopy(f"an older log of {WITNESS_COPY}", "it has not listed its logs")]
        found: list[Copy | SilentCopy] = []
        for log, is_usable in chosen[:_MOST_OLDER_LOGS]:
            name = f"log {log.number} of {WITNESS_COPY}"
            if is_usable:
                found += await self._ask_older_log(name, log, since, until_s - time.monotonic())
            else:
                found.append(SilentCopy(name, "its WAL differs from the newest log's, or can't be read"))
        if chosen[_MOST_OLDER_LOGS:]:
            found.append(SilentCopy(f"an older log of {WITNESS_COPY}", f"only {_MOST_OLDER_LOGS} are read"))
        return found

    async def _ask_older_log(self, name: str, log: ListedLog, since: Lsn, within_s: float) -> list[Copy | SilentCopy]:
        try:
            got, history = await self._fetch_log(self._locate_files(name), since, within_s, log)
        except WitnessWalUnavailable as failure:
            return [SilentCopy(name, failure.message)]
        if (got.system_identifier, got.timeline) != (log.system_identifier, log.timeline) or got.end > log.end:
            return [SilentCopy(name, "it is not the log that was listed")]
        copy = Copy(name, history, (WalRange(got.begin, got.end),))
        return [copy] if got.problem is None else [copy, SilentCopy(f"the rest of {name}", got.problem)]

    async def _fetch_log(
        self, place: Path, begin: Lsn, within_s: float, older: ListedLog | None = None
    ) -> tuple[FetchedWal, TimelineHistory]:
        """Fetch one log of the witness.  Raises WitnessWalUnavailable."""
        began_s, source = time.monotonic(), self.source or ()
        source = source if older is None else select_log(source, older)
        fetching = asyncio.create_task(fetch_wal(source, (self.secret_file,), place, begin))
        try:
            while not (await asyncio.wait({fetching}, timeout=_LOOK_S))[0]:
                arrived, took_s = sum(await run_in_thread(_list_segment_sizes, place)), time.monotonic() - began_s
                if took_s > min(within_s, _FETCH_S + arrived / _SLOWEST_BYTES_PER_S):
                    raise WitnessWalUnavailable(f"the witness has sent only {arrived:,} bytes in {took_s:.0f} s")
            log = fetching.result()
            return log, await run_in_thread(_read_history, place, log.timeline)
        finally:
            fetching.cancel()
            await asyncio.gather(fetching, return_exceptions=True)

    def _choose_sources(self, plan: LongestHistory) -> dict[int, Piece]:
        """Return the last piece in each segment, by its number.  Each file begins with the WAL before its piece."""
        size, first = self._size, plan.pieces[0]
        chosen = {number: x for x in plan.pieces for number in range(x.begin // size, (x.end - 1) // size + 1)}
        overlaps = any(each.begin < first.begin <= each.end for each in self._copies[first.copy].wal)
        # The standby's last bytes are compared, also if they end a segment.
        return {(first.begin - 1) // size: first, **chosen} if overlaps and plan.base_copy == THIS_NODE else chosen

    def _locate_segment(self, copy: str, number: int) -> Path:
        name = segment_in_history(self._copies[copy].history, number, self._size).file_name(self._size)
        return self._locate_files(copy) / name

    async def fetch_wal(self, plan: LongestHistory) -> tuple[Piece, str] | None:
        # A failed rebuild must not take the room of the next plan.
        await run_in_thread(rebuild_from_backup.remove_directory, self.read_config())
        wanted = await run_in_thread(self._list_unfetched, plan)
        await self._check_room(self._place, len(wanted) * self._size, "the WAL")
        for at in range(0, len(wanted), AT_ONCE):
            failures = await asyncio.gather(*(self._fetch_segment(*each) for each in wanted[at : at + AT_ONCE]))
            if any(failures):
                return next(filter(None, failures))
        await run_in_thread(self._assemble_segments, plan)
        return None

    def _list_unfetched(self, plan: LongestHistory) -> list[tuple[int, Piece]]:
        stored = ((number, x) for number, x in self._choose_sources(plan).items() if x.copy in self._stored)
        return [(number, x) for number, x in stored if not path_exists(self._locate_segment(x.copy, number))]

    async def _fetch_segment(self, number: int, piece: Piece) -> tuple[Piece, str] | None:
        (archive, catalog), path = self._stored[piece.copy], self._locate_segment(piece.copy, number)
        try:
            await archive.fetch_segment(path.name, path, catalog.files[path.name].checksum)
        except ArchiveError as failure:
            await run_in_thread(path.unlink, True)
            end = piece.end if isinstance(failure, ArchiveUnreachable) else Lsn((number + 1) * self._size)
            why = f"{piece.copy} can't give {path.name}: {failure.message}"
            return Piece(piece.copy, Lsn(number * self._size), Lsn(max(end, piece.begin + 1))), why
        return None

    def _assemble_segments(self, plan: LongestHistory) -> None:
        """Put the plan's segments side by side.  The last may go on with another history, so it is cut."""
        place, size = self._place / "plan", self._size
        create_empty_directory(self.read_config(), place)
        for number, piece in self._choose_sources(plan).items():
            fetched = self._locate_segment(piece.copy, number)
            path = place / segment_in_history(plan.history, number, size).file_name(size)
            if number < plan.end // size:
                path.hardlink_to(fetched)
            else:
                shutil.copyfile(fetched, path)
                os.truncate(path, plan.end % size)
                os.truncate(path, size)

    async def _check_room(self, place: Path, more_bytes: int, what: str) -> None:
        disk = await run_in_thread(shutil.disk_usage, place)
        lacking = more_bytes + self.disk_floor * disk.total - disk.free
        if lacking > 0:
            raise StandbyIncomplete(f"this node's disk lacks {lacking / 1e6:,.0f} MB for {what}")

    def _describe_wal(self, plan: LongestHistory) -> FetchedWal:
        begin = Lsn(min(self._choose_sources(plan)) * self._size)
        return FetchedWal("", 0, plan.history.timeline, self._size, begin, plan.end)

    async def check_wal(self, plan: LongestHistory) -> Lsn:
        try:
            last = await read_wal_end(self.read_config().bin_dir, self._place / "plan", self._describe_wal(plan))
        except WitnessWalUnavailable as failure:
            raise StandbyIncomplete(failure.message.replace("the witness's", "the fetched")) from None
        return NOWHERE if last is None else last.position

    async def find_differing_segment(self, standby: StandbyWal, plan: LongestHistory) -> str | None:
        config, place, log = self.read_config(), self._place / "plan", self._describe_wal(plan)
        return await run_in_thread(add_to_standby.find_differing_segment, config, standby, place, log, plan.history)

    async def add_wal(self, standby: StandbyWal, plan: LongestHistory, goal: Lsn) -> None:
        # This raises if the server has been promoted or attached meanwhile.
        await self.await_replay(standby.end)
        await self._install_wal(self.read_config(), self._place / "plan", plan, goal)

    async def _install_wal(self, config: PostgresConfig, place: Path, plan: LongestHistory, goal: Lsn) -> None:
        size, end = self._size, max(plan.end, goal)
        await run_in_thread(add_to_standby.install_histories, config, plan.history, goal)
        for segment in expected_segments(plan.history, plan.pieces[0].begin // size, (goal - 1) // size + 1, size):
            await run_in_thread(add_to_standby.install_segment, config, place, segment, size, end)

    async def restore_backup(self, plan: LongestHistory, goal: Lsn) -> None:
        assert plan.base is not None and plan.base_copy is not None
        config, (archive, catalog) = self.read_config(), self._stored[plan.base_copy]
        backup = next(each for each in catalog.contents.complete if each.label == plan.base.backup)
        restored = await run_in_thread(rebuild_from_backup.create_directory, config)
        await self._check_room(restored.data_dir, backup.database_bytes, "a rebuild from the backups")
        await archive.restore(restored.data_dir, backup.label)
        await run_in_thread(rebuild_from_backup.turn_into_standby, config, restored)
        # The old pg_wal, and with it the fetched WAL, may be on another disk.
        place = restored.data_dir.with_name("wal")
        await run_in_thread(shutil.move, self._place / "plan", place)
        await self._install_wal(restored, place, plan, goal)

    async def swap_data_dir(self) -> str:
        return str(await run_in_thread(rebuild_from_backup.swap_data_dir, self.read_config()))

    async def remove_fetched(self) -> None:
        self._stored = {}
        await run_in_thread(remove_saved_segments, self.read_config().data_dir)
        await run_in_thread(rebuild_from_backup.remove_directory, self.read_config())


def _list_segment_sizes(place: Path) -> list[int]:
    return [path.stat().st_size for path in place.glob("?" * 24)]


def _read_history(place: Path, timeline: int) -> TimelineHistory:
    text = "" if timeline == 1 else (place / history_file_name(timeline)).read_text()
    return parse_history_file(timeline, text)
