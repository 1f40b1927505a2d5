"""Restores the data of an earlier moment, beside the running cluster."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Self

from flightmode.backups.port import BackupArchive, read_catalog
from flightmode.backups.restore import CompletedRestore, LookAhead, Recoverer
from flightmode.backups.rules.lineage import advance_lineage, new_branch_start_time, resumes_branch
from flightmode.backups.rules.restore_plan import RestorePlan, plan_restore
from flightmode.backups.rules.restore_source import OTHER_CLUSTER
from flightmode.errors import (
    ArchiveError,
    ArchiveTaken,
    ArchiveUnreachable,
    MomentUnreachable,
    PostgresError,
    RequestWrong,
)
from flightmode.errors.base import ErrorCase
from flightmode.model.backups.backup_archive import AT_ONCE, BackupCatalog, Lineage, expected_segments
from flightmode.model.wal.lsn import Lsn
from flightmode.operations.backups.choose_stanza import ChosenBackups, OpenSuccessors
from flightmode.operations.backups.continue_with_witness import WitnessInquiry, WitnessWalSource
from flightmode.operations.backups.fetch_later_wal import LaterWal, read_catalogs
from flightmode.operations.backups.restore_tables import copy_restored_tables
from flightmode.operations.backups.skip_later_ids import LaterIds
from flightmode.operations.local.progress_events import Report
from flightmode.path_exists import path_exists
from flightmode.polling import Poll
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.restore.table_restore_outcome import TableRestoreOutcome
from flightmode.postgres.wal.position_and_retention_slot import LocalWal, WalWritePosition

_STORED_S: Final = 120.0
_POLL_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class RestoreTarget:
    """What the operator wants to restore."""

    wall_s: float | None
    """The moment to restore.  None means the newest."""
    tables: tuple[str, ...] = ()
    """If empty, everything is restored into a server that stays for inspection."""
    database: str | None = None
    into: str | None = None
    """A schema that gets the tables' rows.  None: each table is restored as it was."""


@dataclass(frozen=True, slots=True)
class NodeRestore:
    """A restore on this node.

    Its methods raise MomentUnreachable, NoRoomForCopy, ArchiveError and PostgresError.
    """

    archive: BackupArchive
    server: LocalWal
    """This node's own server."""
    scratch: ScratchServer
    report: Report
    stored_s: float = _STORED_S
    """How long it waits until the last changes are stored."""
    mark: Callable[[float], Awaitable[None]] | None = None
    """Asks the primary for an end marker, with a timeout.  None if there is no cluster to ask."""
    reported: Callable[[], Awaitable[Lineage | None]] | None = None
    """Returns the lineage in the leader's last report.  None if there is no cluster to ask."""
    choose: Callable[[float | None], Awaitable[ChosenBackups]] | None = None
    """Returns the backups that hold a moment.  None: they are chosen."""
    is_own: bool = True
    """Whether `server` writes to `archive`."""
    is_taken: Callable[[], Awaitable[bool]] | None = None
    """Whether the leader has found another cluster's history in the backups."""
    witness: WitnessWalSource | None = None
    """Has the WAL after the end of the backups.  None: this restore does without."""
    system_identifier: str | None = None
    """That of the chosen backups."""
    look_ahead: LookAhead | None = None
    """Also gets the moment one record after `before`."""
    may_drop_commits: bool = True
    """Whether it goes on without commits that the witness has, and that can't be added."""
    accepts_lost_commits: bool = False
    """Whether it restores a moment whose last commits a disk has lost (FM633)."""
    open_successors: OpenSuccessors | None = None
    """As in the chosen backups."""

    def with_backups(self, chosen: ChosenBackups) -> Self:
        """Return a restore from these backups.  The running cluster knows only its own."""
        bound = replace(
            self, choose=None, system_identifier=chosen.system_identifier, open_successors=chosen.open_successors
        )
        if chosen.archive is None:
            return bound
        return replace(bound, archive=chosen.archive, is_own=False, mark=None, reported=None)

    async def restore_tables(
        self, wanted: RestoreTarget, on_restored: Callable[[CompletedRestore], None] = lambda _: None
    ) -> list[TableRestoreOutcome]:
        """Restore that moment in a temporary server, and copy the wanted tables into the cluster.

        With tables, the server is deleted afterwards.  Without, it keeps running.
        Raises RequestWrong.  Once a table is back, every error is FailedAfterRestore.
        """
        if wanted.tables and await self._read_wal_position() is None:
            text = "tables can only be restored on the primary's machine, and this is not the primary"
            raise RequestWrong(text, hint="flightmode status")
        if wanted.tables:
            await self.scratch.tables.precheck_request(wanted.tables, wanted.database, wanted.into)
        on_restored(await self.start_scratch_server(wanted.wall_s))
        if not wanted.tables:
            return []
        with PointOfNoReturn() as point:
            try:
                await self.scratch.make_room_for_locks()
                find_later_ids = partial(self.find_later_ids, wanted.wall_s)
                return await copy_restored_tables(
                    self.scratch.tables, wanted.tables, wanted.database, wanted.into, point, find_later_ids
                )
            finally:
                await self.scratch.remove()

    async def start_scratch_server(self, wall_s: float | None, before: Lsn | None = None) -> CompletedRestore:
        """Restore and start the temporary server.  A failure or a cancellation deletes it again.

        With `before` instead of a time, recovery stops before that LSN of the live history.
        """
        if self.choose is not None:
            return await self.with_backups(await self.choose(wall_s)).start_scratch_server(wall_s, before)
        catalog = await self.read_backup_catalog()
        recovery = plan_restore(catalog, wall_s, before)
        is_primary = await self._read_wal_position() is not None
        if is_primary and recovery.is_live:
            self.report("archiving the latest changes")
            await self._wait_until_archived(await self._finish_wal_segment(recovery.backups[0].start), wall_s)
            recovery = await self._plan_recovery(wall_s, before)
        asks = not is_primary and recovery.is_live and self.mark is not None
        inquiry = None if self.witness is None else WitnessInquiry(self.witness, self.report, self.may_drop_commits)
        try:
            if inquiry is not None and wall_s is None and not is_primary:
                # An earlier copy may occupy the space.
                await self.scratch.remove()
                recovery = await inquiry.extend_plan(catalog, recovery, self.scratch.check_free_space) or recovery
            renew = partial(self._plan_with_later_wal, recovery, inquiry, asks_primary=asks)
            recoverer = Recoverer(
                self.archive,
                self.scratch,
                self.report,
                witness=self.witness,
                look_ahead=self.look_ahead,
                accepts_lost_commits=self.accepts_lost_commits,
            )
            restored = await self.scratch.run_with_disk_guard(recoverer.recover(recovery, renew))
        except BaseException:
            await self.scratch.remove()
            raise
        finally:
            if self.witness is not None:
                self.witness.remove_fetched()
        return restored if inquiry is None else replace(restored, witness_note=inquiry.note)

    async def find_later_ids(self, wall_s: float | None) -> LaterIds:
        """Ask every copy which IDs were handed out after the moment that `start_scratch_server` has restored."""
        later_ids = await LaterIds.open(self.scratch, self.report)
        chosen = self if self.choose is None else self.with_backups(await self.choose(wall_s))
        written = await self._read_wal_position()
        own_wal = LaterWal(replace(self, choose=None).read_wal_sources, self.scratch.own_config)
        if not later_ids.positions:
            return later_ids
        if chosen.is_own and written is not None:
            await later_ids.read_own_stanza(own_wal, wall_s, written, None)
        else:
            witness = self.witness if written is None else None
            await later_ids.read_own_stanza(LaterWal(chosen.read_wal_sources), wall_s, None, witness)
            await chosen._read_successors(later_ids, wall_s)
            if written is not None:
                await later_ids.read_later_stanza(own_wal, written)
        if written is not None:
            await later_ids.read_live_sequences(self.scratch.own_config)
        return later_ids

    async def _read_successors(self, later_ids: LaterIds, wall_s: float | None) -> None:
        """Read the stanzas of later passphrases, major versions and clusters."""
        if self.open_successors is None or wall_s is None:
            return
        try:
            for storages in await self.open_successors(wall_s):
                await later_ids.read_later_stanza(LaterWal(partial(read_catalogs, storages)), None)
        except ArchiveUnreachable:
            raise
        except ArchiveError as failure:
            later_ids.report_unread(failure.message)

    async def archive_latest_wal(self, within_s: float) -> None:
        """Finish this primary's segment, and wait until it is stored.  Raises ArchiveError."""
        await self._await_segments({await self.server.finish_segment()}, within_s)

    async def _await_segments(self, segments: set[str], within_s: float) -> None:
        try:
            async with asyncio.timeout(within_s):
                await self._wait_until_archived(segments, None)
        except TimeoutError:
            raise ArchiveUnreachable(f"the upload took more than {within_s:g} s") from None

    async def read_wal_sources(self) -> list[tuple[BackupArchive, BackupCatalog]]:
        """Return each storage that can be read, with what it holds."""
        return [(self.archive, await self.read_backup_catalog())]

    async def read_backup_catalog(self) -> BackupCatalog:
        """Look at the repository, with all that the running cluster knows of its history."""
        written = await self._read_wal_position()
        live = None if written is None else written.history
        known = None if self.reported is None else await self.reported()
        found = await read_catalog(self.archive, live, (known,), time.time())
        self._refuse_other_cluster(found.contents.system_identifier)
        lineage, theirs = found.lineage, found.lineage.live_branch.history
        if written is None:
            # Only the leader can tell a copy's history from that of a failover a moment ago.
            differs = known is not None and theirs != known.live_branch.history
            if known is not None and differs and self.is_taken and await self.is_taken():
                return replace(found, lineage=replace(known, highest=lineage.highest))
            return found
        if theirs != live and theirs.timeline >= written.history.timeline:
            # Either this primary was replaced, or a copy of the cluster has recorded its history.
            if known is None:
                text = "the backups follow another history than this primary, and etcd names none"
                raise ArchiveTaken(text, hint="flightmode status")
            if known.live_branch.history.timeline > written.history.timeline:
                return found
            lineage = replace(known, highest=lineage.highest)
        # The steward may not have recorded this primary's timeline yet.
        resumes = resumes_branch(lineage.live_branch, written.history, written.resumed)
        began_s = new_branch_start_time(lineage, time.time(), written.since_wall_s, resumes=resumes)
        lineage = advance_lineage(lineage, written.history, began_s, written.segment_bytes)
        return replace(found, lineage=lineage)

    def _refuse_other_cluster(self, stored: str | None) -> None:
        """Raise ArchiveTaken if the backups are not those of the wanted cluster."""
        if stored is not None and self._read_system_identifier() not in (None, stored):
            raise ArchiveTaken(OTHER_CLUSTER, case=ErrorCase.OTHER_CLUSTER)

    def _read_system_identifier(self) -> str | None:
        """Return that of the chosen backups, or else that of this node's data."""
        return self.system_identifier or (self.server.read_system_identifier() if self.is_own else None)

    async def _plan_recovery(self, wall_s: float | None, before: Lsn | None) -> RestorePlan:
        return plan_restore(await self.read_backup_catalog(), wall_s, before)

    async def _plan_with_later_wal(
        self, recovery: RestorePlan, inquiry: WitnessInquiry | None, *, asks_primary: bool
    ) -> RestorePlan | None:
        """Plan again for a moment after the stored WAL: with the primary's help, else with the witness's."""
        wall_s, silence = recovery.target.wall_s, None
        if asks_primary:
            try:
                return await self._plan_after_marker_commit(wall_s, recovery.target.before)
            except MomentUnreachable as failure:
                silence = failure
        if inquiry is not None and recovery.is_live:
            catalog = await self.read_backup_catalog()
            if (longer := await inquiry.extend_plan(catalog, plan_restore(catalog, wall_s))) is not None:
                return longer
        if silence is not None:
            raise silence
        return None

    async def _plan_after_marker_commit(self, wall_s: float | None, before: Lsn | None) -> RestorePlan:
        """Ask the primary for a later commit.  For most moments the storage already has one."""
        assert self.mark is not None
        self.report("no later commit is archived yet: asking the primary to archive its latest changes")
        await self.mark(self.stored_s)
        return await self._plan_recovery(wall_s, before)

    async def _read_wal_position(self) -> WalWritePosition | None:
        """Return the WAL position of this node's server.  None unless it is a running primary."""
        try:
            return await self.server.read_wal_position() if self.is_own else None
        except PostgresError:
            return None

    async def _finish_wal_segment(self, since: Lsn) -> set[str]:
        """Finish the current segment.

        Return its name, and those of earlier ones that may upload later.
        """
        names = {await self.server.finish_segment()}
        if (written := await self.server.read_wal_position()) is None:
            return names
        size = written.segment_bytes
        end = written.position // size
        last = expected_segments(written.history, max(end - AT_ONCE, since // size), end, size)
        beside = (self.server.wal / each.file_name(size) for each in last)
        return names | {path.name for path in beside if path_exists(path)}

    async def _wait_until_archived(self, segments: set[str], wall_s: float | None) -> None:
        """Wait until the steward has archived these segments.

        On a timeout, raises ArchiveUnreachable only if there is no target time.  An earlier moment
        may not need them, and a full storage can still be read.
        Recovery then shows whether it is reached.
        """
        async for _ in Poll(self.stored_s, _POLL_S):
            if not (segments := segments - await self._list_archived_segments(segments)):
                return
        text = f"the latest changes were not archived within {self.stored_s:g} s"
        if wall_s is None:
            raise ArchiveUnreachable(text, hint="flightmode logs --steward")
        self.report(f"{text}: continuing with the WAL that is already archived")

    async def _list_archived_segments(self, segments: set[str]) -> set[str]:
        """Return the stored names in the folders of these segments."""
        folders = {each[:16] for each in segments}
        return {name for folder in folders for name in await self.archive.list_segments(folder)}
