"""Keeps samples of a standby's WAL, and marks its data once `model/wal/wal_samples.py` finds one lost (FM633)."""

import asyncio
import json
import math
import time
from dataclasses import replace
from typing import Final

import structlog

from flightmode.errors import PostgresError
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.model.wal.wal_samples import SampleVerdict, WalSample, add_sample, find_overwritten_end
from flightmode.postgres.datadir import controldata
from flightmode.postgres.datadir.ahead_mark import AheadMark
from flightmode.postgres.datadir.wal_end import read_local_copy
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system.build_program_argv import controldata_argv
from flightmode.postgres.system.durable_file_operations import write_for_postgres
from flightmode.postgres.system.nonblocking_reads import NonblockingReader
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.postgres.wal.read_samples import fetch_verdicts, read_local_digest, take_sample
from flightmode.process import durable_write
from flightmode.process.background_tasks import start_reported_task
from flightmode.timeouts import limit_time

_log = structlog.get_logger("postgres.samples")

_ANSWER_S: Final = 5.0
_SCAN_S: Final = 2.0
"""A start waits so long for pg_waldump.  After that, the stored samples must do."""
_FOLLOW_S: Final = 0.3
_ASK_EVERY_S: Final = 0.5
_STORE_EVERY_S: Final = 5.0
_WARN_EVERY_S: Final = 600.0


class WalComparison:
    """Asks the primary once for each connection of the WAL receiver, and repeatedly while there is none.

    No look waits for the primary.  After a failure the samples stay, and a later look tries again.
    """

    def __init__(self, config: PostgresConfig, disk: NonblockingReader, mark: AheadMark) -> None:
        self._config, self._disk, self._mark = config, disk, mark
        self._path = config.data_dir / "flightmode.samples"
        self._task: asyncio.Task[None] | None = None
        self._lost_until: Lsn | None = None
        """A finding counts even while its mark can't be written."""
        self._warned_s = -math.inf
        self._forget_samples()

    def _forget_samples(self) -> None:
        """A stopped server may start with other data, so only the file inside that data counts."""
        if self._task is not None:
            self._task.cancel()
        self._samples: tuple[WalSample, ...] = ()
        self._stored: tuple[WalSample, ...] = ()
        self._sampled_at: tuple[Lsn, Lsn, TimelineHistory] | None = None
        self._compared_pid: int | None = None
        self._asked_pid: int | None = None
        self._begun_s = -math.inf
        self._is_detached = False

    @property
    def has_sampled(self) -> bool:
        """Whether a look has read the WAL of the running standby."""
        return self._sampled_at is not None

    async def add_to_view(self, seen: PostgresView) -> PostgresView:
        """Sample a running standby, and return the view with the mark."""
        seen = await self._mark.add_to_view(seen)
        if seen.ahead_until is not None or seen.run in (PostgresRunState.ABSENT, PostgresRunState.PRIMARY):
            self._lost_until = None
            self._forget_samples()
        elif seen.run is PostgresRunState.STANDBY:
            await self._watch_standby(seen)
        elif seen.run is PostgresRunState.STOPPED and self._begun_s > -math.inf:
            # Only once, because the job that starts the server takes samples between two looks.
            self._forget_samples()
        return seen if self._lost_until is None else replace(seen, ahead_until=self._lost_until)

    async def _watch_standby(self, seen: PostgresView) -> None:
        pid = seen.receiver.pid if seen.receiver is not None and seen.receiver.streaming else None
        is_compared, self._is_detached = pid is not None and pid == self._compared_pid, seen.following is None
        if seen.data and seen.history and (at := (seen.replayed, seen.position, seen.history)) != self._sampled_at:
            try:
                system, size = seen.data.system_identifier, seen.retention.segment_bytes
                await self._sample(system, seen.history, seen.replayed, size, is_compared=is_compared)
                self._sampled_at = at
            except (PostgresError, OSError) as failure:
                if time.monotonic() - self._warned_s >= _WARN_EVERY_S:
                    self._warned_s = time.monotonic()
                    _log.warning("could not sample the standby's WAL", why=str(failure))
        # A primary that streams but can't answer may be out of connections, so it gets few more.
        was_asked = pid is not None and pid == self._asked_pid
        pause_s = _STORE_EVERY_S if was_asked and self._lost_until is None else _ASK_EVERY_S
        if (self._task is None or self._task.done()) and time.monotonic() - self._begun_s >= pause_s:
            self._begun_s, self._asked_pid = time.monotonic(), pid
            self._task = start_reported_task(self._ask_and_store(None if is_compared else seen.following, pid))

    async def may_start_following(self, member: str) -> bool:
        """Compare the stopped data.  Only a proven loss says no."""
        config = self._config
        self._forget_samples()
        # A copy or a rewind has just taken its WAL from the primary.
        if await run_in_thread((config.data_dir / "backup_label").exists):
            return True
        try:
            self._samples = await run_in_thread(self._load)
            async with limit_time(_SCAN_S):
                control = controldata.parse_fields(await run_as_postgres(config, controldata_argv(config)))
                own, _ = await read_local_copy(config)
            system, size = control["Database system identifier"], int(control["Bytes per WAL segment"])
            await self._sample(system, own.history, own.end, size, is_compared=False)
        except (PostgresError, OSError) as failure:
            _log.info("could not sample the end of the WAL", why=str(failure))
        await self._ask(member, None, _ANSWER_S)
        may_follow = self._lost_until is None
        await self._store()
        self._forget_samples()
        return may_follow

    async def may_follow(self, member: str) -> bool:
        """Compare a detached standby, within the loop's time limit.  Only a proven loss says no."""
        if self._is_detached:
            await self._ask(member, None, _FOLLOW_S)
        return self._lost_until is None

    async def _sample(self, system: str, history: TimelineHistory, end: Lsn, size: int, *, is_compared: bool) -> None:
        data_dir, known = self._config.data_dir, self._samples

        def read() -> tuple[tuple[WalSample, ...], Lsn | None]:
            samples = known or self._load()
            if (newest := take_sample(data_dir, system, history, end, size)) is None:
                return samples, None
            lost = find_overwritten_end(samples, newest, lambda x: read_local_digest(data_dir, x.timeline, x.end, size))
            return samples if lost else add_sample(samples, newest, is_compared=is_compared), lost

        self._samples, lost = await self._disk.read("its last WAL", read)
        self._lost_until = self._lost_until or lost

    async def _ask_and_store(self, member: str | None, pid: int | None) -> None:
        await self._ask(member, pid, _ANSWER_S)
        await self._store()

    async def _ask(self, member: str | None, pid: int | None, within_s: float) -> None:
        peer = next((each for each in self._config.peers if each.name == member), None)
        if peer is None or not self._samples or self._lost_until is not None:
            return
        try:
            async with limit_time(within_s):
                verdicts = await fetch_verdicts(self._config, peer.name, self._samples, within_s)
        except (PostgresError, OSError) as failure:
            _log.debug("could not compare the WAL", of=member, why=str(failure))
            return
        if lost := [each.end for each, verdict in verdicts.items() if verdict is SampleVerdict.LOST]:
            self._lost_until = max(lost)
        elif set(verdicts.values()) == {SampleVerdict.SETTLED}:
            self._compared_pid = pid

    async def _store(self) -> None:
        try:
            if self._lost_until is not None:
                await self._mark.write(self._lost_until)
            elif (samples := self._samples) != self._stored:
                text = json.dumps([(x.system_identifier, x.timeline, x.end, x.digest) for x in samples])
                await run_in_thread(write_for_postgres, self._config, self._path, text)
                self._stored = samples
        except OSError as failure:
            _log.debug("could not store the comparison of the WAL", why=str(failure))

    def _load(self) -> tuple[WalSample, ...]:
        try:
            rows = json.loads(self._path.read_text())
            return tuple(WalSample(system, timeline, Lsn(end), digest) for system, timeline, end, digest in rows)
        except (FileNotFoundError, ValueError, TypeError):
            # A damaged file proves no loss.
            return ()

    async def remove_files(self) -> None:
        """For a primary: its copies must inherit neither the mark nor the samples."""
        await self.reset()
        await self._mark.remove()
        await run_in_thread(durable_write.remove_file, self._path)

    async def reset(self) -> None:
        """Forget all about this data, and wait until nothing writes into it."""
        self._forget_samples()
        if self._task is not None:
            await asyncio.gather(self._task, return_exceptions=True)
        self._lost_until = None
