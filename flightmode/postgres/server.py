"""Implements `port.Postgres` for a real local server and its data directory."""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, LiteralString

from flightmode.errors import (
    AgentOutdated,
    DataUnreadable,
    PostgresError,
    ServerRefusedConnection,
    ServerSilent,
)
from flightmode.model.postgres.old_data import OldDataJudge
from flightmode.model.postgres.postgres_state import FenceView, PostgresRole, PostgresRunState, PostgresView, SyncProof
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.path_exists import path_exists
from flightmode.postgres import post_promotion_steps, roles, settings
from flightmode.postgres.conf import standby_minimums
from flightmode.postgres.conf.hba import HbaFile
from flightmode.postgres.conf.login_repair import LoginRepair
from flightmode.postgres.conf.write_conf_with_fallback import ConfFile, ConfigRereader
from flightmode.postgres.datadir import initdb_clone_rewind as copying
from flightmode.postgres.datadir import preserve_wal_across_rewind, timeline_history
from flightmode.postgres.datadir.diverged_wal import keep_diverged_wal
from flightmode.postgres.datadir.free_space import FreeSpaceCache
from flightmode.postgres.datadir.offline_state import DataDirReader, mark_standby_damaged
from flightmode.postgres.health import parse_status
from flightmode.postgres.health.commit_status import CommitStatusCheck
from flightmode.postgres.health.detect_overridden_settings import (
    EVERY_S,
    SettingsAudit,
    audit_settings,
    query_conf_file_errors,
)
from flightmode.postgres.health.state_when_fence_silent import observe_unfenced_server
from flightmode.postgres.health.witness_wait_proof import WitnessWaitProof
from flightmode.postgres.health.write_probe import DeepProbe
from flightmode.postgres.port import AT_ONCE_S, StartCommand
from flightmode.postgres.settings import PostgresConfig, ReplicationSettings
from flightmode.postgres.sql import queries, wait_for_open_transactions
from flightmode.postgres.sql.connection import (
    Connection,
    abort,
    fetch_rows,
    is_on_postgres_database,
    local_connection,
    login_refusal_reason,
)
from flightmode.postgres.sql.end_queries_blocking_promotion import PromotionUnblocker
from flightmode.postgres.sql.login_sqlstate import is_out_of_connections
from flightmode.postgres.sql.observer_session import PendingConnection
from flightmode.postgres.sql.wait_for_setting import wait_for_query_result, wait_for_setting
from flightmode.postgres.system import build_program_argv, durable_file_operations, password_files, postmaster
from flightmode.postgres.system.environment import server_environment
from flightmode.postgres.system.failure_log import FailureLogReader, describe_unreadable_data
from flightmode.postgres.system.memory_limit import apply_memory_limit
from flightmode.postgres.system.nonblocking_reads import WITHIN_S, NonblockingReader
from flightmode.postgres.system.nonblocking_writes import NonblockingWriter
from flightmode.postgres.system.port_check import check_port_free
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.postgres.wal.copy_logical_slot_files import copy_missing_slots
from flightmode.postgres.wal.sync_standby_logical_slots import drop_slots_ahead_of_wal
from flightmode.process.drop_root_file_rights import limit_thread_to_user

_LOOK_S = 0.4
_ACT_S = 5.0
_LET_IN_S = 2.0
_AHEAD_MARK = "flightmode.ahead"


class PostgresServer:
    """Implements `port.Postgres`."""

    def __init__(self, config: PostgresConfig, reread: ConfigRereader | None = None) -> None:
        """`reread` reads flightmode.toml again.  With None, the configuration never changes."""
        self._config, self._reread = config, reread
        self._data = DataDirReader(config)
        self._disk_of_data = NonblockingReader()
        self._room = FreeSpaceCache(config, self._disk_of_data)
        self._is_marked_ahead: bool | None = None
        """Whether the data has an older release's mark, or None before the first read.  This release writes none."""
        self._failures = FailureLogReader(config.log, self._disk_of_data)
        self._commit_status = CommitStatusCheck()
        self._admitted = True
        """Whether the last pg_hba.conf that we wrote admits clients.  Used while the disk hangs."""
        self._looking: Connection | None = None
        self._opening = PendingConnection(config)
        self._deep = DeepProbe(config)
        self._readers = PromotionUnblocker(config)
        self._access = HbaFile(config)
        self._conf = ConfFile(config)
        self._writing = NonblockingWriter()
        self._mending = LoginRepair(self._repair_settings)
        self._answered = ""
        """The start time of the postmaster that last answered."""
        self._proof: SyncProof | None = None
        self._wanted_names: tuple[str, ...] = ()
        self._witness_proof = WitnessWaitProof(config)
        self._prepared = ""
        self._histories = timeline_history.TimelineHistoryCache(config.data_dir)
        self._audited_s = -1e9
        self._audit = SettingsAudit()

    # ---------------------------------------------------------------- looking

    async def observe(self, fence: FenceView) -> PostgresView:
        room = await self._room.read()
        down = fence.reachable and not fence.running
        seen = await (self._observe_stopped(fence) if down else self._observe_running(fence))
        is_marked = seen.run is not PostgresRunState.PRIMARY and await self._read_ahead_mark()
        return replace(seen, disk_free=room.free, replaced=room.replaced, is_marked_ahead=is_marked)

    async def _read_ahead_mark(self) -> bool:
        if self._is_marked_ahead is not False:
            with suppress(DataUnreadable, OSError):
                mark = self._config.data_dir / _AHEAD_MARK
                self._is_marked_ahead = await self._disk_of_data.read("its mark", mark.exists)
        return bool(self._is_marked_ahead)

    async def check_connection(self) -> None:
        await self._run_observe_query()

    async def probe_write(self) -> None:
        await self._deep.run()

    async def _observe_stopped(self, fence: FenceView) -> PostgresView:
        await self._opening.cancel()
        await self._drop_connection()
        self._answered = ""
        self._commit_status.cancel()
        if not fence.tree_empty:
            return PostgresView(PostgresRunState.DYING)
        with suppress(DataUnreadable, OSError):
            await self._disk_of_data.read("its log", self._conf.note_server_stopped)
        try:
            await self._mark_if_damaged()
            data = await self._data.read()
            if data is None:
                return PostgresView(PostgresRunState.ABSENT)
            read = partial(timeline_history.read_history, self._config.data_dir, data.timeline)
            known = await self._disk_of_data.read("the history", read)
        except (DataUnreadable, OSError) as error:
            # A dead disk returns errors.  Report STOPPED, so that the other nodes learn of it.
            return PostgresView(PostgresRunState.STOPPED, failure=describe_unreadable_data(error))
        stopped = PostgresView(PostgresRunState.STOPPED, data, known, data.position, last_words=self._conf.last_words)
        return replace(stopped, failure=await self._failures.read_exit())

    async def _mark_if_damaged(self) -> None:
        """Keep what the check of pg_xact has found, because the server would start on that data again."""
        if (failure := self._commit_status.failure) is not None:
            await self._disk_of_data.read("its damage", partial(mark_standby_damaged, self._config, failure.message))
            self._commit_status.failure = None

    async def _observe_running(self, fence: FenceView) -> PostgresView:
        proof = self._proof
        try:
            answer = await self._run_observe_query()
        except ServerSilent:
            await self._drop_connection()
            was_up = self._answered or self._opening.is_server_full
            return PostgresView(PostgresRunState.SILENT if was_up else PostgresRunState.STARTING)
        except ServerRefusedConnection as refusal:
            await self._drop_connection()
            if not fence.running:
                return await observe_unfenced_server(self._config, self._disk_of_data, self._data)
            self._mending.start()
            # A server that is only out of connections still serves, and is not recovering.
            serves = self._opening.is_server_full or is_out_of_connections(refusal.sqlstate)
            run = PostgresRunState.SILENT if serves else PostgresRunState.STARTING
            failure = None if serves or self._answered else await self._failures.read_missing_wal()
            return PostgresView(run, last_words=login_refusal_reason(refusal), failure=failure)
        is_new, self._answered = not self._answered, parse_status.postmaster_start_time(answer)
        await self._audit_settings_if_due()
        received, newest = await self._read_standby_timelines(parse_status.parse_detached_standby(answer))
        seen = parse_status.parse_server_state(answer, self._config, self._histories.read, received)
        if is_new:
            came_up = partial(self._conf.note_server_started, waits=bool(seen.pending_restart))
            with suppress(DataUnreadable, OSError):
                await self._disk_of_data.read("its log", came_up)
        if proof is self._proof and self._sync_proven_since(seen.sync_names) is None:
            # The names changed, so some commits did not wait for the proven standbys (S2).
            self._proof = None
        self._commit_status.follow_server(self._config, seen, self._answered)
        return replace(
            seen,
            failure=self._commit_status.failure,
            sync_since=self._sync_proven_since(seen.sync_names),
            is_witness_wait_proven=self._witness_proof.follow_server(seen, self._answered),
            admits_clients=await self._is_admitting_clients(parse_status.conf_loaded_wall_s(answer)),
            lowered_commit=self._audit.lowered_commit,
            unfit_locales=self._audit.unfit_locales,
            oldest_wal=self._audit.oldest_wal,
            stray_settings=self._audit.stray_settings,
            refused_settings=tuple(dict.fromkeys((*self._conf.refused, *self._access.refused, *self._audit.in_files))),
            taken_out=self._conf.last_word.removed_settings,
            damaged_conf=self._conf.last_word.damaged_copies,
            outgrown=self._audit.outgrown and self._audit.started == self._answered,
            prepared=self._is_prepared(seen.run),
            newest_timeline=newest,
        )

    def _is_prepared(self, run: PostgresRunState) -> bool:
        at_home = self._looking is not None and is_on_postgres_database(self._looking)
        return at_home and self._prepared == f"{self._answered} {run}"

    async def _run_observe_query(self) -> str:
        """Run the observation query on the open connection, or on a new one if that was closed.

        Raises ServerSilent, ServerUnwilling.
        """
        if self._looking is not None and not is_on_postgres_database(self._looking):
            await self._drop_connection()
        if self._looking is not None:
            try:
                return str((await fetch_rows(self._looking, queries.OBSERVE, within_s=_LOOK_S))[0][0])
            except ServerRefusedConnection:
                await self._drop_connection()
        self._looking = await self._opening.await_connection(_LOOK_S)
        return str((await fetch_rows(self._looking, queries.OBSERVE, within_s=_LOOK_S))[0][0])

    async def _drop_connection(self) -> None:
        if self._looking is not None:
            abort(self._looking)
            await self._looking.close()
            self._looking = None

    async def _read_standby_timelines(self, alone: parse_status.DetachedStandby | None) -> tuple[int, int]:
        """Return the WAL's and the newest timeline of a standby without a receiver; 0: unknown.

        The control file only shows a new timeline after the next restartpoint.
        """
        if alone is None:
            return 0, 0
        data_dir = self._config.data_dir
        ask = partial(timeline_history.read_standby_timelines, data_dir, alone.position, alone.segment_bytes)
        try:
            return await self._disk_of_data.read("the names of the WAL", ask)
        except DataUnreadable:
            return 0, 0

    def _sync_proven_since(self, names: tuple[str, ...]) -> Lsn | None:
        proof = self._proof
        fits = proof is not None and (proof.names, proof.started) == (names, self._answered)
        return proof.since if proof is not None and fits else None

    async def _is_admitting_clients(self, loaded_wall_s: float) -> bool:
        try:
            return await self._disk_of_data.read("pg_hba", partial(self._access.admits_clients, loaded_wall_s))
        except DataUnreadable:
            return self._admitted

    async def _audit_settings_if_due(self) -> None:
        now_s = time.monotonic()
        if self._looking is None or now_s - self._audited_s < EVERY_S:
            return
        # Count a failed audit too, or a stalled disk would delay every observation.
        self._audited_s = now_s
        try:
            self._audit = await audit_settings(self._looking, self._config, self._answered, _LOOK_S)
            await self._writing.write_with_timeout("the passwords", self._rewrite_password_file, WITHIN_S)
            await self._disk_of_data.read("its damaged settings", self._conf.last_word.find_damaged_copies)
            as_made = partial(roles.are_roles_intact, self._config, dict(self._audit.roles))
            if not await self._disk_of_data.read("its roles", as_made):
                self._prepared = ""
            if await self._disk_of_data.read("its rules of access", self._access.waits):
                await self._writing.write_with_timeout("the access rules", self._apply_hba_rules, WITHIN_S)
                await self._reload()
            if await self._disk_of_data.read("how much WAL slots may hold", self._conf.is_outdated_for_disk):
                await self._rewrite_conf_and_reload(lambda as_before: as_before, WITHIN_S)
            await self._disk_of_data.read("its processes", partial(apply_memory_limit, self._config))
        except DataUnreadable, OSError:
            return
        except PostgresError:
            await self._drop_connection()

    # ---------------------------------------------------------------- settings

    async def write_start_config(self, role: PostgresRole, *, following: str | None, admit: bool) -> StartCommand:
        await self._writing.wait_for_pending_write()
        await run_in_thread(self._failures.skip_to_end)
        self._conf.floors = {}
        check = partial(check_port_free, on_all=self._config.listens_anywhere)
        await run_in_thread(check, self._config.host, self._config.port)
        await run_in_thread(postmaster.create_runtime_dirs, self._config)
        await self._conf.validate_settings()
        if self._conf.refused and not path_exists(self._conf.path):
            raise self._conf.build_refusal_error(self._conf.refused)
        async with self._conf.writing:
            await run_in_thread(self._write_config_files, role, following, admit)
        self._admitted = admit
        if role is PostgresRole.STANDBY:
            await run_in_thread(preserve_wal_across_rewind.remove_saved_segments, self._config.data_dir)
            if following is not None:
                await copy_missing_slots(self._config, following)
            self._conf.floors = await standby_minimums.read_unmet_minimums(self._config)
            await run_in_thread(self._conf.write, ReplicationSettings(following, ()))
        self._proof = None
        await run_in_thread(self._conf.note_server_starting)
        config = self._config
        return StartCommand(
            argv=build_program_argv.postgres_argv(config),
            environment=await run_in_thread(server_environment, config),
            uid=config.uid,
            gid=config.gid,
            directory=config.data_dir,
            log=config.log,
        )

    def _write_config_files(self, role: PostgresRole, following: str | None, admit: bool) -> None:
        config, data_dir = self._config, self._config.data_dir
        self._answered, self._audited_s = "", -1e9
        password_files.write_pgpass(self._config)
        self._access.write(admit=admit)
        durable_file_operations.remove(data_dir / settings.RECOVERY_SIGNAL)
        timeline_history.remove_trailing_placeholders(data_dir)
        names = self._conf.read_replication_settings().sync_names if role is PostgresRole.PRIMARY else ()
        self._conf.write(ReplicationSettings(following if role is PostgresRole.STANDBY else None, names))
        if role is PostgresRole.STANDBY:
            durable_file_operations.write_durably(config, data_dir / settings.SIGNAL, "")
        else:
            durable_file_operations.remove(data_dir / settings.SIGNAL)

    async def _rewrite_conf_and_reload(
        self, change: Callable[[ReplicationSettings], ReplicationSettings], within_s: float = AT_ONCE_S
    ) -> None:
        """Rewrite the settings and reload, within the loop's time limit.  Raises PostgresError."""
        rewrite = partial(self._conf.rewrite, change)
        await self._writing.write_with_timeout("the settings", rewrite, within_s)
        await self._reload()

    async def _reload(self) -> None:
        await self._query_on_open_connection(queries.RELOAD)

    async def detach(self) -> None:
        await self._rewrite_conf_and_reload(lambda _: ReplicationSettings(None, ()))
        await wait_for_setting(self._config, "primary_conninfo", "")

    async def follow(self, member: str) -> None:
        await self._writing.write_with_timeout("the passwords", self._rewrite_password_file)
        await self._rewrite_conf_and_reload(lambda _: ReplicationSettings(member, ()))

    async def _rewrite_password_file(self) -> None:
        """Rewrite the password file.  If it changed, a primary must be prepared again."""
        if await run_in_thread(password_files.write_pgpass, self._config):
            self._prepared = ""

    async def apply_settings(self) -> None:
        await self._writing.wait_for_pending_write()
        leads = self._is_prepared(PostgresRunState.PRIMARY)
        await self._rewrite_password_file()
        await self._write_settings_if_valid(asked=True)
        # Reload with a signal, because an old setting may block all logins.
        await run_in_thread(postmaster.reload, self._config)
        async with local_connection(self._config, patience_s=_LET_IN_S) as connection:
            await self._access.apply_rules_if_valid(connection, admit=False)
            if leads:
                await roles.ensure_roles(connection, self._config)
            await fetch_rows(connection, queries.RELOAD, within_s=_ACT_S)
            # This query reads the files itself, so it need not wait for the reload.
            in_files = await query_conf_file_errors(connection, _ACT_S)
        self._audit = replace(self._audit, in_files=in_files)
        wrong = (*self._conf.refused, *self._access.refused) or in_files
        if wrong:
            raise self._conf.build_refusal_error(wrong)
        if self._reread is not None and self._reread.waits:
            changed = ", ".join(self._reread.waits)
            raise AgentOutdated(f"{self._config.name}: {changed}: takes effect only after the agent restarts")

    async def _write_settings_if_valid(self, *, asked: bool) -> None:
        """Write the settings of flightmode.toml if they pass the check.  Raises PostgresError."""
        if self._reread is not None:
            self._config = await run_in_thread(self._reread)
            self._conf.config = self._access.config = self._config
        await self._conf.validate_settings(asked=asked)
        await self._conf.rewrite(lambda as_before: as_before)

    async def _repair_settings(self) -> None:
        if self._reread is not None:
            self._conf.config = await run_in_thread(self._reread)
        if await run_in_thread(self._conf.is_outdated):
            await self._write_settings_if_valid(asked=False)
            await run_in_thread(postmaster.reload, self._config)

    async def _apply_hba_rules(self, *, admit: bool = False) -> None:
        async with local_connection(self._config) as connection:
            await self._access.apply_rules_if_valid(connection, admit=admit)

    async def _open_hba_to_clients(self) -> None:
        if not await run_in_thread(self._access.are_rules_checked):
            await self._apply_hba_rules(admit=True)
        await run_in_thread(self._access.write, admit=True)

    async def admit_clients(self) -> None:
        await self._writing.write_with_timeout("the access rules", self._open_hba_to_clients)
        await self._reload()
        self._admitted = True

    async def wait_for_witness(self, witness: str) -> None:
        if self._proof is not None:
            self._witness_proof.accept(self._proof.started)
        self._proof, self._wanted_names = None, (witness,)
        await self._rewrite_conf_and_reload(lambda before: replace(before, sync_names=(witness,)))

    async def stop_waiting_for_witness(self, witness: str) -> None:
        self._witness_proof.void()
        rewrite = partial(self._conf.rewrite, lambda before: before.without_sync_name(witness))
        await self._writing.write_with_timeout("the settings", rewrite)
        signal = partial(run_in_thread, postmaster.reload, self._config)
        await self._writing.write_with_timeout("the reload", signal)

    async def set_sync_names(self, names: tuple[str, ...]) -> Lsn:
        # An earlier proof doesn't cover the commits since then (S2).
        self._proof, self._wanted_names = None, names
        if not names:
            self._witness_proof.void()
            # Sessions that wait for a lost standby may hold every connection there is.
            await self._rewrite_conf_and_reload(lambda before: replace(before, sync_names=()))
            return Lsn(0)
        await self._writing.wait_for_pending_write()
        await self._conf.rewrite(lambda before: replace(before, sync_names=tuple(sorted(names))))
        async with local_connection(self._config) as connection:
            await fetch_rows(connection, queries.RELOAD, within_s=_ACT_S)
        wanted = settings.render_sync_names(tuple(sorted(names)))
        await wait_for_setting(self._config, "synchronous_standby_names", wanted)
        ours = ([settings.member_slot_name(name) for name in names],)
        await wait_for_query_result(
            self._config, queries.OTHERS_COUNT, ours, 0, "commits did not stop relying on another standby"
        )
        async with local_connection(self._config) as connection:
            started = str((await fetch_rows(connection, queries.STARTED, within_s=_ACT_S))[0][0])
            await fetch_rows(connection, queries.CHECKPOINT, within_s=None)
            since = Lsn.parse((await fetch_rows(connection, queries.FLUSHED, within_s=_ACT_S))[0][0])
        self._proof = SyncProof(tuple(sorted(names)), since, started) if self._wanted_names == names else None
        return since

    # ---------------------------------------------------------------- acts

    async def promote(self, skipped: tuple[int, ...] = ()) -> None:
        if skipped:
            # Each forced promotion skips a number, and only a forced one can lack WAL.
            await drop_slots_ahead_of_wal(self._query_on_open_connection)
            add = partial(run_in_thread, timeline_history.add_placeholders, self._config, skipped)
            await self._writing.write_with_timeout("the skipped timelines", add)
        try:
            await self._query_on_open_connection(queries.PROMOTE)
        finally:
            # Do this after a timeout too: the promotion may have begun, and may wait for readers.
            self._readers.start()
        if self._looking is not None:
            await post_promotion_steps.await_promotion(self._looking, _LOOK_S)

    async def _query_on_open_connection(self, query: LiteralString) -> list[tuple[Any, ...]]:
        """Run a query on the open connection, if any: in a failover every millisecond counts.

        Only the loop may call this.  A background job would collide with its observations.
        """
        if self._looking is not None:
            return await fetch_rows(self._looking, query, within_s=AT_ONCE_S)
        async with local_connection(self._config, within_s=AT_ONCE_S) as connection:
            return await fetch_rows(connection, query, within_s=AT_ONCE_S)

    async def checkpoint(self) -> None:
        async with local_connection(self._config) as connection:
            await fetch_rows(connection, queries.CHECKPOINT, within_s=None)

    async def prepare_primary(self, slots: tuple[str, ...]) -> None:
        started = await post_promotion_steps.create_roles_and_slots(self._config, slots)
        self._prepared = f"{started} {PostgresRunState.PRIMARY}"

    async def wait_for_transactions(self, within_s: float, held: Callable[[], bool] = lambda: False) -> None:
        async with local_connection(self._config) as connection:
            await wait_for_open_transactions.wait_for_transactions(connection, within_s, held)

    async def end_walsenders(self, keep: tuple[int, ...]) -> bool:
        return await run_in_thread(postmaster.end_walsenders, self._config, keep)

    async def has_shutdown_checkpoint(self) -> bool:
        return await self._data.is_shut_down()

    async def initdb(self) -> None:
        await self._writing.wait_for_pending_write()
        await copying.initdb(self._config)

    async def clone(self, member: str, judge: OldDataJudge | None = None) -> None:
        await self._writing.wait_for_pending_write()
        await run_in_thread(password_files.write_pgpass, self._config)
        await copying.clone(self._config, member, judge)
        self._commit_status.failure = None
        await run_in_thread(self._failures.skip_to_end)

    async def rewind(self, member: str, history: TimelineHistory | None = None) -> None:
        await self._writing.wait_for_pending_write()
        await run_in_thread(password_files.write_pgpass, self._config)
        await self._conf.refit_buffers()
        if history is not None:
            await run_in_thread(self._keep_diverged_wal, history)
        await copying.rewind(self._config, member)

    def _keep_diverged_wal(self, history: TimelineHistory) -> None:
        # PostgreSQL's user can put links in pg_wal, and must be able to delete the copies.
        with limit_thread_to_user(self._config.uid, self._config.gid):
            keep_diverged_wal(self._config.data_dir, history)

    async def close(self) -> None:
        await self._writing.wait_for_pending_write()
        await self._mending.close()
        await self._commit_status.close()
        await self._witness_proof.close()
        await self._deep.close()
        await self._readers.close()
        await self._opening.cancel()
        await self._drop_connection()
