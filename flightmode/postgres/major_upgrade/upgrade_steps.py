"""Implements `port.MajorUpgrade` with pg_upgrade and hard links."""

import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final

from flightmode.errors import StandbyDiffers, UpgradeBlocked, UpgradeFailed
from flightmode.model.backups.stanza import StanzaUpgrade
from flightmode.model.postgres.upgrade_disk_state import UpgradeDiskState, UpgradeObstacle, UpgradeStage
from flightmode.model.wal.lsn import Lsn
from flightmode.path_exists import path_exists
from flightmode.postgres.datadir import preserve_wal_across_rewind, swap_in_restored_dir
from flightmode.postgres.datadir.offline_state import read_major_version
from flightmode.postgres.health.reindex_advisories import record_outdated_indexes
from flightmode.postgres.major_upgrade import (
    carry_over_logical_slots,
    copy_config_files,
    disable_user_functions,
    gather_facts,
    obstacles,
    pack_files_for_standby,
    per_database_steps,
    rebuild_text_search_indexes,
)
from flightmode.postgres.major_upgrade.pg_upgrade import (
    PgUpgrade,
    fsync_data_dir,
    kill_leftover_processes,
    read_control_data,
)
from flightmode.postgres.major_upgrade.workspace import (
    MajorUpgradeNotes,
    UpgradeWorkspace,
    find_data_dir_major,
    old_wal_dir,
)
from flightmode.postgres.settings import SIGNAL, PostgresConfig
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.postgres.system import durable_file_operations, password_files, postmaster
from flightmode.postgres.system.nonblocking_reads import NonblockingReader
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread

_ANSWER_S: Final = 10.0
_CHECKPOINT: Final = "Latest checkpoint location"
_IDENTIFIER: Final = "Database system identifier"
_NEW: Final = (UpgradeStage.SWITCHED, UpgradeStage.FINISHED)


class LocalMajorUpgrade:
    """Implements `port.MajorUpgrade`.  File operations can also raise OSError."""

    def __init__(self, config: PostgresConfig, programs: Callable[[int], Path]) -> None:
        """`programs` returns the bin directory of a major version.  `config` may be of either."""
        self._config, self._programs = config, programs
        self._data_dir = config.data_dir
        self._space = UpgradeWorkspace(config)
        self._disk = NonblockingReader()

    def _config_for_major(self, major: int) -> PostgresConfig:
        return replace(self._config, pg_major=major, bin_dir=self._programs(major))

    def _old_and_new_configs(self, notes: MajorUpgradeNotes) -> tuple[PostgresConfig, PostgresConfig]:
        """Return the configuration of the data directory, and that of the new one beside it."""
        new = replace(self._config_for_major(notes.progress.new_major), data_dir=self._space.beside)
        return self._config_for_major(notes.progress.old_major), new

    async def _require_stage(self, step: str, *stages: UpgradeStage) -> MajorUpgradeNotes:
        notes = await run_in_thread(self._space.read_notes)
        if notes.progress.stage not in stages:
            raise UpgradeFailed(f"can't {step}: the upgrade's stage is {notes.progress.stage}")
        return notes

    async def _save_notes(self, notes: MajorUpgradeNotes) -> None:
        await run_in_thread(self._space.write_notes, notes)

    async def read_progress(self) -> UpgradeDiskState:
        return (await self._disk.read("the upgrade's notes", self._space.read_notes)).progress

    # ---------------------------------------------------------------- while clients are served

    async def find_obstacles(self, major: int) -> tuple[UpgradeObstacle, ...]:
        if (await run_in_thread(self._space.read_notes)).progress.stage not in (
            UpgradeStage.NONE,
            UpgradeStage.PREPARED,
        ):
            problem = f"an earlier upgrade has not ended: {self._space.home} is still there"
            return (UpgradeObstacle("earlier_upgrade", problem, "flightmode status"),)
        if await run_in_thread(old_wal_dir(self._data_dir).exists):
            problem = "the WAL from before the last upgrade is not archived yet"
            return (UpgradeObstacle("earlier_upgrade", problem, "flightmode logs --steward"),)
        old, new = (
            self._config_for_major(await run_in_thread(read_major_version, self._data_dir)),
            self._config_for_major(major),
        )
        return (
            obstacles.check_upgrade_path(old.pg_major, major)
            or obstacles.check_new_programs(major, str(new.bin_dir), await gather_facts.read_programs_version(new))
            or obstacles.check_minor_version(await gather_facts.read_programs_version(old))
            or tuple(obstacles.list_obstacles(await gather_facts.gather_upgrade_facts(old, new)))
        )

    async def prepare(self, major: int) -> None:
        if found := await self.find_obstacles(major):
            raise UpgradeBlocked("; ".join(f"{each.problem} ({each.remedy})" for each in found))
        notes = MajorUpgradeNotes(
            UpgradeDiskState(UpgradeStage.PREPARED, await run_in_thread(read_major_version, self._data_dir), major)
        )
        old, new = self._old_and_new_configs(notes)
        notes = await gather_facts.record_old_server_options(old, notes)
        await run_in_thread(kill_leftover_processes, old, self._space)
        await run_in_thread(self._space.create)
        try:
            if not await _is_standby(old):
                await per_database_steps.reset_function_grants(old)
                upgrade = PgUpgrade(old, new, self._space)
                await upgrade.initdb(notes)
                await upgrade.check()
                # The hold need not wait for these writes.
                await fsync_data_dir(new)
        except BaseException as failure:
            await run_in_thread(self._space.remove)
            if isinstance(failure, UpgradeFailed):
                raise UpgradeBlocked(failure.message) from None
            raise
        await self._save_notes(notes)

    async def record_logical_slots(self) -> None:
        notes = await self._require_stage("note the slots", UpgradeStage.PREPARED)
        await self._save_notes(
            await carry_over_logical_slots.record_caught_up_slots(self._old_and_new_configs(notes)[0], notes)
        )

    # ---------------------------------------------------------------- while clients are held

    async def upgrade(self) -> None:
        notes = await self._require_stage(
            "run pg_upgrade", UpgradeStage.PREPARED, UpgradeStage.BUILDING, UpgradeStage.BUILT
        )
        if notes.progress.stage is UpgradeStage.BUILT:
            return
        old, new = self._old_and_new_configs(notes)
        upgrade, is_again = PgUpgrade(old, new, self._space), notes.is_linked
        await self._check_stopped()
        if is_again:
            await upgrade.recover_old_directory()
        control = await read_control_data(old)
        timeline = int(control["Latest checkpoint's TimeLineID"])
        if not is_again:
            if (state := control["Database cluster state"]) != "shut down":
                raise UpgradeFailed(f"PostgreSQL is not a cleanly stopped primary, but {state}")
            await carry_over_logical_slots.check_no_unconsumed_changes(
                old, notes, Lsn.parse(control[_CHECKPOINT]), timeline
            )
            notes = replace(notes, is_linked=True, checkpoint=control[_CHECKPOINT])
            await self._save_notes(notes.with_stage(UpgradeStage.BUILDING))
        if is_again or not await run_in_thread(new.data_dir.exists):
            await upgrade.initdb(notes)
        await run_in_thread(carry_over_logical_slots.drop_logical_slots, old)
        end, size = Lsn.parse(notes.checkpoint), int(control["Bytes per WAL segment"])
        identifier = control["Database system identifier"]
        upgraded = StanzaUpgrade(time.time(), old.pg_major, new.pg_major, timeline, int(end), size, identifier)
        await upgrade.finish_user_archive()
        async with upgrade.run_old_server() as served:
            await _shut_out_user_code(served, is_again=is_again)
            with_statistics = await gather_facts.may_keep_statistics(served)
        await upgrade.run_with_links(with_statistics=with_statistics)
        # Before the pack: a standby may be promoted without any WAL of the new version.
        async with upgrade.run_new_server() as served:
            await disable_user_functions.enable_functions(served)
            await rebuild_text_search_indexes.mark_for_rebuild(served)
        await run_in_thread(copy_config_files.copy_config_and_user_files, old, new, upgraded)
        control[_CHECKPOINT] = notes.checkpoint
        await run_in_thread(pack_files_for_standby.pack_standby_files, old, new.data_dir, control)
        await self._mark_built(notes, new)

    async def build_standby(self, member: str) -> None:
        notes = await self._require_stage(
            "build the standby", UpgradeStage.PREPARED, UpgradeStage.BUILDING, UpgradeStage.BUILT
        )
        if notes.progress.stage is UpgradeStage.BUILT:
            return
        old, new = self._old_and_new_configs(notes)
        await self._check_stopped()
        control = await read_control_data(old)
        if (state := control["Database cluster state"]) != "shut down in recovery":
            raise StandbyDiffers(f"PostgreSQL is not a cleanly stopped standby, but {state}")
        packed = self._space.home / pack_files_for_standby.PACK
        await run_in_thread(password_files.write_pgpass, old)
        await pack_files_for_standby.download_pack(old, member, packed)
        await self._save_notes(notes.with_stage(UpgradeStage.BUILDING))
        await run_in_thread(pack_files_for_standby.build_dir_from_pack, old, packed, new.data_dir, control)
        await run_in_thread(durable_file_operations.remove, packed)
        await run_in_thread(durable_file_operations.write_durably, new, new.data_dir / SIGNAL, "")
        await self._mark_built(notes, new)

    async def _mark_built(self, notes: MajorUpgradeNotes, new: PostgresConfig) -> None:
        await fsync_data_dir(new)
        progress = replace(notes.progress, new_identifier=(await read_control_data(new))[_IDENTIFIER])
        await self._save_notes(replace(notes, progress=progress).with_stage(UpgradeStage.BUILT))

    async def _check_stopped(self) -> None:
        await run_in_thread(kill_leftover_processes, self._config, self._space)
        if await run_in_thread(postmaster.list_processes, self._data_dir):
            raise UpgradeFailed(f"PostgreSQL still runs in {self._data_dir}")

    async def switch_data_dir(self) -> None:
        notes = await self._require_stage("switch to the new directory", UpgradeStage.BUILT, *_NEW)
        if notes.progress.stage is UpgradeStage.BUILT:
            await self._check_stopped()
            await run_in_thread(durable_file_operations.cancel_data_dir_swap, self._data_dir)
            await run_in_thread(preserve_wal_across_rewind.remove_saved_segments, self._data_dir)
            if not await run_in_thread(swap_in_restored_dir.swap_atomically, self._data_dir, self._space.beside):
                raise UpgradeFailed(f"the file system can't exchange {self._data_dir} atomically")
            notes = notes.with_stage(UpgradeStage.SWITCHED)
        await run_in_thread(durable_file_operations.sync_directory, self._data_dir.parent)
        await run_in_thread(durable_file_operations.sync_directory, self._space.home)
        await self._save_notes(notes)

    async def recreate_slots(self) -> None:
        notes = await self._require_stage("create the slots", *_NEW)
        new = self._config_for_major(notes.progress.new_major)
        await carry_over_logical_slots.recreate_logical_slots(new, notes)

    async def roll_back(self) -> None:
        notes = await run_in_thread(self._space.read_notes)
        is_handed_over = await run_in_thread(self._is_wal_handed_over)
        if notes.progress.stage is UpgradeStage.FINISHED or (notes.progress.stage in _NEW and is_handed_over):
            raise UpgradeFailed("can't go back: the cluster has accepted the new version")
        await run_in_thread(kill_leftover_processes, self._config, self._space)
        if notes.is_linked or notes.progress.stage in _NEW:
            await self._check_stopped()
            # Without the data directory, nothing else would show that the switch has happened.
            await self._save_notes(notes)
            await run_in_thread(self._set_data_dir_aside, notes)
        await run_in_thread(self._space.remove)

    def _set_data_dir_aside(self, notes: MajorUpgradeNotes) -> None:
        """Leave no data directory.  Whatever a server has used is kept for its WAL (I10)."""
        if path_exists(self._data_dir):
            kept = durable_file_operations.set_aside_path(self._data_dir)
            is_new = find_data_dir_major(self._data_dir) == notes.progress.new_major
            self._data_dir.rename(kept.with_name(f"{kept.name}-upgraded") if is_new else kept)
        if notes.progress.stage is UpgradeStage.SWITCHED and path_exists(self._space.beside):
            self._space.beside.rename(durable_file_operations.set_aside_path(self._data_dir))
        durable_file_operations.sync_directory(self._data_dir.parent)

    # ---------------------------------------------------------------- after the swap in etcd

    async def finish(self) -> None:
        notes = await self._require_stage("finish", *_NEW)
        new, warnings = self._config_for_major(notes.progress.new_major), notes.progress.warnings
        await run_in_thread(self._hand_over_wal)
        await run_in_thread(durable_file_operations.remove, self._data_dir / pack_files_for_standby.PACK)
        if not await _is_standby(new):
            # Otherwise the indexes that are rebuilt below would count as older than this release.
            await record_outdated_indexes(new)
            warnings = (
                *await per_database_steps.analyze_databases(new),
                *await rebuild_text_search_indexes.rebuild_marked_indexes(new),
                *await per_database_steps.update_extensions(new),
            )
        progress = replace(notes.progress, stage=UpgradeStage.FINISHED, warnings=warnings)
        await self._save_notes(replace(notes, progress=progress))

    async def remove_old_directory(self) -> None:
        await self._require_stage("remove the old directory", UpgradeStage.NONE, *_NEW)
        await run_in_thread(self._hand_over_wal)
        await run_in_thread(self._space.remove)

    def _is_wal_handed_over(self) -> bool:
        return path_exists(self._space.beside) and not path_exists(self._space.beside / "pg_wal")

    def _hand_over_wal(self) -> None:
        """Leave the old WAL to the steward, which archives and then deletes it."""
        wal = self._space.beside / "pg_wal"
        if path_exists(wal):
            wal.rename(old_wal_dir(self._data_dir))
            durable_file_operations.sync_directory(self._data_dir.parent)


async def _shut_out_user_code(old: PostgresConfig, *, is_again: bool) -> None:
    """Look again, because clients could add code until the server stopped.  Then disable all of it."""
    if is_again:
        # The look needs the functions as they were.
        await disable_user_functions.enable_functions(old)
    code = await gather_facts.find_untrusted_code(old)
    if names := [name for each in code.values() for name in each]:
        raise UpgradeFailed(f"pg_upgrade could run code of {names[0]} as the superuser")
    await disable_user_functions.disable_functions(old)


async def _is_standby(config: PostgresConfig) -> bool:
    async with local_connection(config) as link:
        return bool((await fetch_rows(link, queries.RECOVERS, within_s=_ANSWER_S))[0][0])
