"""Restores from the first storage or the second, whichever can serve the moment."""

import asyncio
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final, Self, cast

from flightmode.backups.pgbackrest.find_stanzas import PairedStanza, join_storage_errors
from flightmode.backups.port import BackupArchive, JoinedStorage
from flightmode.backups.restore import CompletedRestore
from flightmode.backups.rules.restore_source import (
    StorageChoice,
    StorageLooks,
    StorageRole,
    choose_storage,
    forget_stored_end,
    is_first_storage_enough,
    keep_own_foreign_gaps,
    plan_storage_join,
    require_stored_end,
)
from flightmode.errors import ArchiveError, MomentUnreachable
from flightmode.model.backups.backup_archive import BackupCatalog, Lineage
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.operations.backups.choose_stanza import ChosenBackups
from flightmode.operations.backups.restore_beside_cluster import NodeRestore
from flightmode.operations.local.progress_events import Caution
from flightmode.polling import Poll

_POLL_S: Final = 2.0
_LAST_LOOK_S: Final = 10.0
_GRACE_S: Final = 2.0
"""How much longer the second storage may take to answer, if the first is enough."""
_NOT_AWAITED: Final = MomentUnreachable("it was not awaited")


@dataclass(frozen=True)
class PairedRestore(NodeRestore):
    """A `NodeRestore` that also has the second storage.  Each try reads the backup of one of them."""

    second: BackupArchive | None = None
    failures: Mapping[StorageRole, ArchiveError] = field(default_factory=dict)
    """The storages that this command has already given up."""
    highest: int = 1
    """The highest timeline in either storage.  A restored server must not reuse a number (B3)."""
    end: Lsn = NOWHERE
    """How far the other storage is known to have the WAL.  Older data must not pass as the newest."""
    is_second: bool = False
    """`archive` is the second storage."""

    def with_backups(self, chosen: ChosenBackups) -> Self:
        bound = super().with_backups(chosen)
        if isinstance(chosen.archive, PairedStanza):
            return replace(bound, second=chosen.archive.second, failures=chosen.archive.failures)
        return bound if chosen.archive is None else replace(bound, second=None)

    async def read_backup_catalog(self) -> BackupCatalog:
        found = await super().read_backup_catalog()
        lineage = require_stored_end(keep_own_foreign_gaps(found) if self.is_second else found.lineage, self.end)
        return replace(found, lineage=replace(lineage, highest=max(lineage.highest, self.highest)))

    async def read_wal_sources(self) -> list[tuple[BackupArchive, BackupCatalog]]:
        if self.choose is not None:
            return await self.with_backups(await self.choose(None)).read_wal_sources()
        if self.second is None:
            return await super().read_wal_sources()
        looks = await self._look_at_both()
        failures = {role: each for role, each in looks.items() if isinstance(each, ArchiveError)}
        if len(failures) == len(looks):
            raise join_storage_errors(failures)
        for role, failure in failures.items():
            self.report(Caution(f"reading only the {role.other} storage. The {role}: {failure.message}"))
        return [(self._narrow_to(role).archive, x) for role, x in looks.items() if isinstance(x, BackupCatalog)]

    async def start_scratch_server(self, wall_s: float | None, before: Lsn | None = None) -> CompletedRestore:
        if self.second is None or self.choose is not None:
            return await super().start_scratch_server(wall_s, before)
        identifier = self._read_system_identifier()
        is_primary = await self._read_wal_position() is not None
        is_enough = partial(is_first_storage_enough, wall_s=wall_s, system_identifier=identifier, is_primary=is_primary)
        looks = await self._look_at_both(is_enough)
        if (join := plan_storage_join(looks)) is None:
            return await self._try_each_storage(looks, wall_s, before)
        self.report(Caution(f"the {join.role} storage lacks WAL: reading that from the {join.role.other}"))
        own, other = (self._narrow_to(role).archive for role in (join.role, join.role.other))
        archive = cast(BackupArchive, JoinedStorage(own, other, join))
        joined = replace(self, archive=archive) if join.role is StorageRole.FIRST else replace(self, second=archive)
        return await joined._try_each_storage({**looks, join.role: await joined._look_at(join.role)}, wall_s, before)

    async def _try_each_storage(
        self, looks: StorageLooks, wall_s: float | None, before: Lsn | None
    ) -> CompletedRestore:
        failed = dict[StorageRole, ArchiveError]()
        while True:
            choice = choose_storage(looks, wall_s, before)
            for role in (each for each in choice.order if each not in failed):
                try:
                    return await self._restore_from(role, choice, {**choice.obstacles, **failed}, wall_s, before)
                except ArchiveError as failure:
                    failed[role] = failure
            if looks[StorageRole.SECOND] is not _NOT_AWAITED:
                raise join_storage_errors({**failed, **choice.obstacles})
            looks = {**looks, StorageRole.SECOND: await self._look_at(StorageRole.SECOND)}

    async def _restore_from(
        self,
        role: StorageRole,
        choice: StorageChoice,
        obstacles: Mapping[StorageRole, ArchiveError],
        wall_s: float | None,
        before: Lsn | None,
    ) -> CompletedRestore:
        notes, is_newest = _explain_choice(role, obstacles), wall_s is None and before is None
        for each in notes:
            self.report(Caution(each))
        one = replace(self._narrow_to(role), highest=choice.highest, end=choice.end if is_newest else NOWHERE)
        if role is StorageRole.SECOND and is_newest and self.reported is not None:
            one = replace(one, reported=self._read_reported_branches)
        restored = await one.start_scratch_server(wall_s, before)
        if is_newest:
            notes += await self._warn_if_stale(role, choice, restored)
        return replace(
            restored,
            storage_notes=tuple(notes),
            is_first_unusable=StorageRole.FIRST in obstacles,
            used_second=role is StorageRole.SECOND,
        )

    async def archive_latest_wal(self, within_s: float) -> None:
        """Either storage will do: the one that has it can restore it."""
        if self.second is None:
            return await super().archive_latest_wal(within_s)
        segments = {await self.server.finish_segment()}
        try:
            await self._await_segments(segments, within_s)
        except ArchiveError as failure:
            try:
                await self._narrow_to(StorageRole.SECOND)._await_segments(segments, _LAST_LOOK_S)
            except ArchiveError:
                raise failure from None

    def _narrow_to(self, role: StorageRole) -> PairedRestore:
        """Return a restore that reads only this storage."""
        alone = replace(self, second=None, choose=None)
        if role is StorageRole.FIRST:
            return alone
        assert self.second is not None
        mark = None if self.mark is None else partial(self._await_marker_in, self.second)
        return replace(alone, archive=self.second, mark=mark, is_second=True)

    async def _look_at(self, role: StorageRole) -> BackupCatalog | ArchiveError:
        try:
            return self.failures.get(role) or await self._narrow_to(role).read_backup_catalog()
        except ArchiveError as failure:
            return failure

    async def _look_at_both(self, is_enough: Callable[[BackupCatalog], bool] = lambda _: False) -> StorageLooks:
        """Ask both at once.  If the first `is_enough`, a second that hangs is not awaited."""
        second = asyncio.create_task(self._look_at(StorageRole.SECOND))
        try:
            first = await self._look_at(StorageRole.FIRST)
            within_s = _GRACE_S if isinstance(first, BackupCatalog) and is_enough(first) else None
            done, _ = await asyncio.wait({second}, timeout=within_s)
            return {StorageRole.FIRST: first, StorageRole.SECOND: second.result() if done else _NOT_AWAITED}
        finally:
            second.cancel()
            await asyncio.wait({second})

    async def _read_reported_branches(self) -> Lineage | None:
        assert self.reported is not None
        return forget_stored_end(await self.reported())

    async def _await_marker_in(self, second: BackupArchive, within_s: float) -> None:
        """Ask for an end marker, and watch the second storage.  The leader only confirms it for the first."""
        assert self.mark is not None
        known = set(await second.list_segments())
        with suppress(MomentUnreachable):
            await self.mark(0.0)
        async for _ in Poll(within_s, _POLL_S):
            if set(await second.list_segments()) - known:
                return
        text = f"The primary's latest changes did not reach the second storage within {within_s:g} s"
        raise MomentUnreachable(text, hint="flightmode status")

    async def _warn_if_stale(self, role: StorageRole, choice: StorageChoice, restored: CompletedRestore) -> list[str]:
        """A primary has waited until the storage had all of its WAL, so its result is never stale."""
        if role not in choice.maybe_stale or await self._read_wal_position() is not None:
            return []
        age = humanize_duration(max(time.time() - restored.wall_s, 0.0))
        text = f"the last restored commit is {age} old: the {role.other} storage may have got later ones"
        self.report(Caution(text))
        return [text]


def _explain_choice(role: StorageRole, obstacles: Mapping[StorageRole, ArchiveError]) -> list[str]:
    """Return the line about a restore that does not simply read the first storage."""
    if (obstacle := obstacles.get(role.other)) is None:
        return ["reading the second storage: the first is behind it"] if role is StorageRole.SECOND else []
    if role is StorageRole.FIRST and isinstance(obstacle, MomentUnreachable):
        return []
    return [f"reading the {role} storage. The {role.other} can't serve: {' '.join(obstacle.message.split())}"]
