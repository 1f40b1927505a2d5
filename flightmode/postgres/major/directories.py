"""Implements `port.MajorUpgrade` with pg_upgrade and hard links."""

import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.errors import StandbyDiffers, UpgradeBlocked, UpgradeFailed
from flightmode.model.lsn import Lsn
from flightmode.model.major_directory import Obstacle, Progress, Stage
from flightmode.model.stanza import Upgraded
from flightmode.postgres.datadir import exchange, rewind_wal
from flightmode.postgres.datadir.offline_state import major_of
from flightmode.postgres.health.index_fixes import note_outdated
from flightmode.postgres.major import (
    catalogs,
    consumers,
    obstacles,
    own_files,
    search_indexes,
    standby_files,
    survey,
)
from flightmode.postgres.major.pg_upgrade import PgUpgrade, control_of, end_strays, flush
from flightmode.postgres.major.workspace import Notes, Workspace, major_in, old_wal
from flightmode.postgres.settings import SIGNAL, PostgresConfig
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import fetch, local
from flightmode.postgres.system import files, password_files, postmaster
from flightmode.postgres.system.nonblocking_reads import Disk
from flightmode.postgres.system.threads import in_thread

_ANSWER_S: Final = 10.0
_CHECKPOINT: Final = "Latest checkpoint location"
_IDENTIFIER: Final = "Database system identifier"
_NEW: Final = (Stage.SWITCHED, Stage.FINISHED)


class Directories:
    """Implements `port.MajorUpgrade`.  File operations can also raise OSError."""

    def __init__(self, config: PostgresConfig, programs: Callable[[int], Path]) -> None:
        """`programs` returns the bin directory of a major version.  `config` may be of either."""
        self._config, self._programs = config, programs
        self._data_dir = config.data_dir
        self._space = Workspace(config)
        self._disk = Disk()

    def _of(self, major: int) -> PostgresConfig:
        return replace(self._config, pg_major=major, bin_dir=self._programs(major))

    def _both(self, notes: Notes) -> tuple[PostgresConfig, PostgresConfig]:
        """Return the configuration of the data directory, and that of the new one beside it."""
        new = replace(self._of(notes.progress.new_major), data_dir=self._space.beside)
        return self._of(notes.progress.old_major), new

    async def _notes(self, step: str, *stages: Stage) -> Notes:
        notes = await in_thread(self._space.read)
        if notes.progress.stage not in stages:
            raise UpgradeFailed(f"can't {step}: the upgrade's stage is {notes.progress.stage}")
        return notes

    async def _write(self, notes: Notes) -> None:
        await in_thread(self._space.write, notes)

    async def look(self) -> Progress:
        return (await self._disk.ask("the upgrade's notes", self._space.read)).progress

    # ---------------------------------------------------------------- while clients are served

    async def obstacles(self, major: int) -> tuple[Obstacle, ...]:
        if (await in_thread(self._space.read)).progress.stage not in (Stage.NONE, Stage.PREPARED):
            problem = f"an earlier upgrade has not ended: {self._space.home} is still there"
            return (Obstacle("earlier_upgrade", problem, "flightmode status"),)
        if await in_thread(old_wal(self._data_dir).exists):
            problem = "the WAL from before the last upgrade is not archived yet"
            return (Obstacle("earlier_upgrade", problem, "flightmode logs --steward"),)
        old, new = self._of(await in_thread(major_of, self._data_dir)), self._of(major)
        return (
            obstacles.of_versions(old.pg_major, major)
            or obstacles.of_programs(major, str(new.bin_dir), await survey.release_of(new))
            or obstacles.of_release(await survey.release_of(old))
            or tuple(obstacles.of_facts(await survey.facts_of(old, new)))
        )

    async def prepare(self, major: int) -> None:
        if found := await self.obstacles(major):
            raise UpgradeBlocked("; ".join(f"{each.problem} ({each.remedy})" for each in found))
        notes = Notes(Progress(Stage.PREPARED, await in_thread(major_of, self._data_dir), major))
        old, new = self._both(notes)
        notes = await survey.with_old_server(old, notes)
        await in_thread(end_strays, old, self._space)
        await in_thread(self._space.create)
        try:
            if not await _is_standby(old):
                await catalogs.reset_grants(old)
                upgrade = PgUpgrade(old, new, self._space)
                await upgrade.initdb(notes)
                await upgrade.check()
                # The hold need not wait for these writes.
                await flush(new)
        except BaseException as failure:
            await in_thread(self._space.remove)
            if isinstance(failure, UpgradeFailed):
                raise UpgradeBlocked(failure.message) from None
            raise
        await self._write(notes)

    async def note_slots(self) -> None:
        notes = await self._notes("note the slots", Stage.PREPARED)
        await self._write(await consumers.noted(self._both(notes)[0], notes))

    # ---------------------------------------------------------------- while clients are held

    async def upgrade(self) -> None:
        notes = await self._notes("run pg_upgrade", Stage.PREPARED, Stage.BUILDING, Stage.BUILT)
        if notes.progress.stage is Stage.BUILT:
            return
        old, new = self._both(notes)
        upgrade, is_again = PgUpgrade(old, new, self._space), notes.is_linked
        await self._check_stopped()
        if is_again:
            await upgrade.recover()
        control = await control_of(old)
        timeline = int(control["Latest checkpoint's TimeLineID"])
        if not is_again:
            if (state := control["Database cluster state"]) != "shut down":
                raise UpgradeFailed(f"PostgreSQL is not a cleanly stopped primary, but {state}")
            await consumers.check_consumed(old, notes, Lsn.parse(control[_CHECKPOINT]), timeline)
            notes = replace(notes, is_linked=True, checkpoint=control[_CHECKPOINT])
            await self._write(notes.at(Stage.BUILDING))
        if is_again or not await in_thread(new.data_dir.exists):
            await upgrade.initdb(notes)
        await in_thread(consumers.drop, old)
        end, size = Lsn.parse(notes.checkpoint), int(control["Bytes per WAL segment"])
        upgraded = Upgraded(time.time(), old.pg_major, new.pg_major, timeline, int(end), size)
        # Clients could add code until the server stopped.
        async with upgrade.serve_old() as served:
            code = await survey.find_users_code(served)
            with_statistics = await survey.may_keep_statistics(served)
        if names := [name for each in code.values() for name in each]:
            raise UpgradeFailed(f"pg_upgrade could run code of {names[0]} as the superuser")
        await upgrade.link(with_statistics=with_statistics)
        # Before the pack: a standby may be promoted without any WAL of the new version.
        async with upgrade.serve_new() as served:
            await search_indexes.mark_indexes(served)
        await in_thread(own_files.carry, old, new, upgraded)
        control[_CHECKPOINT] = notes.checkpoint
        await in_thread(standby_files.pack, old, new.data_dir, control)
        await self._built(notes, new)

    async def build_standby(self, member: str) -> None:
        notes = await self._notes("build the standby", Stage.PREPARED, Stage.BUILDING, Stage.BUILT)
        if notes.progress.stage is Stage.BUILT:
            return
        old, new = self._both(notes)
        await self._check_stopped()
        control = await control_of(old)
        if (state := control["Database cluster state"]) != "shut down in recovery":
            raise StandbyDiffers(f"PostgreSQL is not a cleanly stopped standby, but {state}")
        packed = self._space.home / standby_files.PACK
        await in_thread(password_files.write, old)
        await standby_files.download(old, member, packed)
        await self._write(notes.at(Stage.BUILDING))
        await in_thread(standby_files.unpack, old, packed, new.data_dir, control)
        await in_thread(files.remove, packed)
        await in_thread(files.write, new, new.data_dir / SIGNAL, "")
        await self._built(notes, new)

    async def _built(self, notes: Notes, new: PostgresConfig) -> None:
        await flush(new)
        progress = replace(notes.progress, new_identifier=(await control_of(new))[_IDENTIFIER])
        await self._write(replace(notes, progress=progress).at(Stage.BUILT))

    async def _check_stopped(self) -> None:
        await in_thread(end_strays, self._config, self._space)
        if await in_thread(postmaster.processes, self._data_dir):
            raise UpgradeFailed(f"PostgreSQL still runs in {self._data_dir}")

    async def switch(self) -> None:
        notes = await self._notes("switch to the new directory", Stage.BUILT, *_NEW)
        if notes.progress.stage is Stage.BUILT:
            await self._check_stopped()
            await in_thread(files.cancel_exchange, self._data_dir)
            await in_thread(rewind_wal.forget, self._data_dir)
            if not await in_thread(exchange.swap, self._data_dir, self._space.beside):
                raise UpgradeFailed(f"the file system can't exchange {self._data_dir} atomically")
            notes = notes.at(Stage.SWITCHED)
        await in_thread(files.sync_directory, self._data_dir.parent)
        await in_thread(files.sync_directory, self._space.home)
        await self._write(notes)

    async def carry_over(self) -> None:
        notes = await self._notes("create the slots", *_NEW)
        new = self._of(notes.progress.new_major)
        if notes.has_origins:
            await catalogs.create_origins(new)
        await consumers.create(new, notes)

    async def go_back(self) -> None:
        notes = await in_thread(self._space.read)
        is_handed_over = await in_thread(self._is_handed_over)
        if notes.progress.stage is Stage.FINISHED or (
            notes.progress.stage in _NEW and is_handed_over
        ):
            raise UpgradeFailed("can't go back: the cluster has accepted the new version")
        await in_thread(end_strays, self._config, self._space)
        if notes.is_linked or notes.progress.stage in _NEW:
            await self._check_stopped()
            # Without the data directory, nothing else would show that the switch has happened.
            await self._write(notes)
            await in_thread(self._set_aside, notes)
        await in_thread(self._space.remove)

    def _set_aside(self, notes: Notes) -> None:
        """Leave no data directory.  Whatever a server has used is kept for its WAL (I10)."""
        if self._data_dir.exists():
            kept = files.kept_name(self._data_dir)
            is_new = major_in(self._data_dir) == notes.progress.new_major
            self._data_dir.rename(kept.with_name(f"{kept.name}-upgraded") if is_new else kept)
        if notes.progress.stage is Stage.SWITCHED and self._space.beside.exists():
            self._space.beside.rename(files.kept_name(self._data_dir))
        files.sync_directory(self._data_dir.parent)

    # ---------------------------------------------------------------- after the swap in etcd

    async def finish(self) -> None:
        notes = await self._notes("finish", *_NEW)
        new, warnings = self._of(notes.progress.new_major), notes.progress.warnings
        await in_thread(self._hand_over_wal)
        await in_thread(files.remove, self._data_dir / standby_files.PACK)
        if not await _is_standby(new):
            # Otherwise the indexes that are rebuilt below would count as older than this release.
            await note_outdated(new)
            warnings = (
                *await catalogs.analyze(new),
                *await search_indexes.rebuild_marked(new),
                *await catalogs.update_extensions(new),
            )
        progress = replace(notes.progress, stage=Stage.FINISHED, warnings=warnings)
        await self._write(replace(notes, progress=progress))

    async def remove_old(self) -> None:
        await self._notes("remove the old directory", Stage.NONE, *_NEW)
        await in_thread(self._hand_over_wal)
        await in_thread(self._space.remove)

    def _is_handed_over(self) -> bool:
        return self._space.beside.exists() and not (self._space.beside / "pg_wal").exists()

    def _hand_over_wal(self) -> None:
        """Leave the old WAL to the steward, which archives and then deletes it."""
        wal = self._space.beside / "pg_wal"
        if wal.exists():
            wal.rename(old_wal(self._data_dir))
            files.sync_directory(self._data_dir.parent)


async def _is_standby(config: PostgresConfig) -> bool:
    async with local(config) as link:
        return bool((await fetch(link, queries.RECOVERS, within_s=_ANSWER_S))[0][0])
