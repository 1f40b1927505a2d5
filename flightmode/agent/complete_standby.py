"""The job of a forced failover: adds the witness's WAL to the detached standby, and proves its replay.

An interruption leaves only whole segments that continue the standby's WAL, so the job may be repeated.
"""

import asyncio
import shutil
import time
import uuid
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import structlog

from flightmode.decide.judge_witness_wal import find_log_misfit, has_more_wal
from flightmode.errors import FlightmodeError, StandbyIncomplete, WitnessWalUnavailable
from flightmode.model.backup_archive import expected_segments
from flightmode.model.cluster_state import StandbyCompletion
from flightmode.model.lsn import Lsn
from flightmode.model.timeline import TimelineHistory, history_file_name, parse_history_file
from flightmode.model.witness_wal import FetchedWal, StandbyWal
from flightmode.postgres.datadir.preserve_wal_across_rewind import remove_saved_segments, saved_wal_dir
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.postgres.wal import add_to_standby
from flightmode.postgres.wal.fetch_from_backup import WalArchiveReader
from flightmode.witness_wal.fetch import fetch_wal
from flightmode.witness_wal.last_record import read_wal_end

_log = structlog.get_logger("agent.complete")

_FETCH_S: Final = 30.0
_SLOWEST_BYTES_PER_S: Final = 100_000
"""A fetch may take `_FETCH_S`, and the time that its WAL needs at this speed."""
_LOOK_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class WitnessCompleter:
    """Implements `port.StandbyCompleter`."""

    config: PostgresConfig
    source: Sequence[str]
    """The arguments with which `flightmode-wal` reads the witness."""
    secret_file: Path
    backups: Callable[[], WalArchiveReader]
    disk_floor: float
    """A node with a smaller share of free space does not claim."""
    second_backups: Callable[[], WalArchiveReader | None] = lambda: None

    async def complete_standby(self, term: int) -> StandbyCompletion:
        beside = saved_wal_dir(self.config.data_dir)
        try:
            standby = await add_to_standby.await_replay(self.config)
            await run_in_thread(durable_file_operations.create_empty_directory, self.config, beside)
            # The fetch of an agent that was killed may still write to its own directory.
            completion = await self._complete(standby, beside / uuid.uuid4().hex, term)
        except OSError as failure:
            raise StandbyIncomplete(f"can't put the witness's WAL in place: {failure}") from None
        finally:
            await run_in_thread(remove_saved_segments, self.config.data_dir)
        _log.info("asked the witness for WAL", completion=str(completion))
        return completion

    async def _complete(self, standby: StandbyWal, place: Path, term: int) -> StandbyCompletion:
        as_it_is = StandbyCompletion(standby.end, standby.last_commit_wall_s)
        try:
            log = await self._fetch_in_time(place, standby.end)
        except WitnessWalUnavailable as failure:
            # The first segment may hold only what the standby has.
            if len(await run_in_thread(_list_segment_sizes, place)) > 1:
                raise StandbyIncomplete(failure.message) from None
            return replace(as_it_is, witness_unused=failure.message)
        history = await run_in_thread(_read_history, place, log.timeline)
        misfit = find_log_misfit(standby, log, history, term)
        if misfit is not None or not has_more_wal(standby, log):
            return replace(as_it_is, witness_unused=misfit or log.problem)
        whole = await self._fill_gap(standby, place, log, history)
        differing = await run_in_thread(
            add_to_standby.find_differing_segment, self.config, standby, place, whole, history
        )
        if differing is not None and whole != log:
            raise StandbyIncomplete(f"{differing} differs between the backups and this node")
        if differing is not None:
            return replace(as_it_is, witness_unused=f"its WAL differs from this node's in {differing}")
        replayed = await self._replay_log(standby, place, whole, history)
        if log.problem is not None:
            raise StandbyIncomplete(f"the witness's WAL broke off at {log.end}: {log.problem}")
        return StandbyCompletion(replayed.end, replayed.last_commit_wall_s, replayed.end - standby.end)

    async def _fetch_in_time(self, place: Path, end: Lsn) -> FetchedWal:
        """Fetch from the segment with the standby's last byte on.  Raises WitnessWalUnavailable."""
        began_s = time.monotonic()
        fetching = asyncio.create_task(fetch_wal(self.source, (self.secret_file,), place, Lsn(end - 1)))
        try:
            while not (await asyncio.wait({fetching}, timeout=_LOOK_S))[0]:
                arrived, took_s = sum(await run_in_thread(_list_segment_sizes, place)), time.monotonic() - began_s
                if took_s > _FETCH_S + arrived / _SLOWEST_BYTES_PER_S:
                    raise WitnessWalUnavailable(f"the witness has sent only {arrived:,} bytes in {took_s:.0f} s")
            return fetching.result()
        finally:
            fetching.cancel()
            await asyncio.gather(fetching, return_exceptions=True)

    async def _fill_gap(
        self, standby: StandbyWal, place: Path, log: FetchedWal, history: TimelineHistory
    ) -> FetchedWal:
        """Fetch the WAL between the standby's end and the log from the backups, and describe both together."""
        if log.begin <= standby.end:
            return log
        size, first = log.segment_bytes, (standby.end - 1) // log.segment_bytes
        try:
            await self._check_room(place, log.begin - first * size)
            await run_in_thread(durable_file_operations.chown_to_postgres, self.config, place)
            missing = expected_segments(history, first, log.begin // size, size)
            await self._fetch_stored_segments([each.file_name(size) for each in missing], place)
        except FlightmodeError as failure:
            raise StandbyIncomplete(
                f"the witness has the WAL from {log.begin} to {log.end}, but this node's ends at {standby.end}, "
                f"and the backups did not fill the gap: {failure.message}"
            ) from None
        return replace(log, begin=Lsn(first * size))

    async def _fetch_stored_segments(self, names: Sequence[str], place: Path) -> None:
        """Fetch from the first storage.  The second goes on where the first fails."""
        done = 0
        try:
            first = await run_in_thread(self.backups)
            for name in names:
                await first.fetch_segment(name, place / name)
                done += 1
        except FlightmodeError as failure:
            if (second := await run_in_thread(self.second_backups)) is None:
                raise
            _log.warning("the first storage can't serve the WAL: trying the second", why=failure.message)
            for name in names[done:]:
                await second.fetch_segment(name, place / name)

    async def _check_room(self, place: Path, more_bytes: int) -> None:
        disk = await run_in_thread(shutil.disk_usage, place)
        lacking = more_bytes + self.disk_floor * disk.total - disk.free
        if lacking > 0:
            raise StandbyIncomplete(f"this node's disk lacks {lacking / 1e6:,.0f} MB for the WAL")

    async def _replay_log(
        self, standby: StandbyWal, place: Path, log: FetchedWal, history: TimelineHistory
    ) -> StandbyWal:
        """Put the segments in place, the oldest first, and wait for the log's last complete record."""
        config, size = self.config, log.segment_bytes
        try:
            last = await read_wal_end(config.bin_dir, place, log)
        except WitnessWalUnavailable as failure:
            raise StandbyIncomplete(failure.message) from None
        if last is None or last.position <= standby.end:
            return standby
        await self._check_room(place, 0)
        # This raises if the server has been promoted or attached meanwhile.
        await add_to_standby.await_replay(config, standby.end)
        await run_in_thread(add_to_standby.install_histories, config, history, last.position)
        end = Lsn(max(log.end, last.position))
        for segment in expected_segments(history, standby.end // size, (last.position - 1) // size + 1, size):
            await run_in_thread(add_to_standby.install_segment, config, place, segment, size, end)
        replayed = await add_to_standby.await_replay(config, last.position)
        if replayed.end < last.position:
            raise StandbyIncomplete(
                f"PostgreSQL's replay stands at {replayed.end}, but the witness's WAL goes on to {last.position}. "
                "`flightmode logs --postgres` may say why"
            )
        return replayed


def _list_segment_sizes(place: Path) -> list[int]:
    return [path.stat().st_size for path in place.glob("?" * 24)]


def _read_history(place: Path, timeline: int) -> TimelineHistory:
    text = "" if timeline == 1 else (place / history_file_name(timeline)).read_text()
    return parse_history_file(timeline, text)
