"""Finds the cluster whose backups a restore reads (B4)."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NoReturn

from flightmode.backups.pgbackrest.find_stanzas import StanzaFinder, join_storage_errors
from flightmode.backups.port import BackupArchive
from flightmode.backups.rules.restore_source import OTHER_CLUSTER, StorageRole, build_two_clusters_error
from flightmode.backups.rules.stanzas import (
    ambiguous_cluster_error,
    can_be_ancestor,
    children_without_backup,
    choose_cluster_to_restore,
    find_rekeyed_clusters,
    find_stanza_identifier,
    list_earlier_stanzas,
    shares_newest_identifier,
    stanza_at_time,
    stanzas_ended_by_upgrade,
)
from flightmode.errors import ArchiveTaken, BeforeUpgrade, ConfigError, RequestWrong
from flightmode.model.backups.stanza import Ancestry, StoredCluster
from flightmode.operations.backups.parse_time import format_utc, local_zone
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.postgres.datadir.system_identifier import read_system_identifier
from flightmode.shell_template import sh

OpenSuccessors = Callable[[float], Awaitable[list[list[BackupArchive]]]]
"""Opens, in each storage, the stanzas that were made from a stanza after a moment.  It omits this node's own."""


@dataclass(frozen=True, slots=True)
class ChosenBackups:
    """The backups that a restore reads."""

    archive: BackupArchive | None
    """The opened stanza.  None: the one that this node's data writes to."""
    system_identifier: str | None
    """What a storage must have to serve.  None: no storage has a backup of that stanza."""
    open_successors: OpenSuccessors | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class StanzaChooser:
    """Chooses a stanza.  Its methods raise ClusterUnclear, MomentUnreachable and ArchiveError."""

    stanzas: StanzaFinder
    report: Report
    named: str | None = None
    """The value of `--backups-of`."""
    ask_etcd: Callable[[], Awaitable[str | None]] | None = None
    """Returns the system identifier of the cluster in etcd, if etcd answers.  Raises ConfigError."""

    async def choose_backups(self, wall_s: float | None) -> ChosenBackups:
        """Return the backups that hold a moment."""
        has_data, ours = self.stanzas.has_local_data(), await self._read_own_identifier()
        if not has_data and (ours is None or self.named is not None):
            return await self.open_stanza((await self.choose_for_new_cluster(wall_s))[0])
        own = self.stanzas.read_local_ancestry() if has_data else await self._find_stored_ancestry(ours)
        stanza = stanza_at_time(own, wall_s) if self.named is None else await self._resolve_named_stanza(wall_s)
        expected = await self._identify_stanza(stanza, own, ours)
        if has_data and stanza == own[-1].stanza and ours in (None, expected):
            return ChosenBackups(None, expected)
        return self._open_identified(stanza, expected)

    async def choose_own_backups(self, _: float | None) -> ChosenBackups:
        """Return this cluster's present backups, whatever the moment, as a restore in place needs."""
        ours = await self._read_own_identifier()
        return ChosenBackups(None, ours or await self._identify_stanza(self.stanzas.read_local_ancestry()[-1].stanza))

    async def open_stanza(self, stanza: str, identifier: str | None = None) -> ChosenBackups:
        """Open a stanza that no data on this node belongs to.  `identifier` is its own, if that is known."""
        return self._open_identified(stanza, identifier or await self._identify_stanza(stanza))

    def _open_identified(self, stanza: str, identifier: str | None) -> ChosenBackups:
        self.report(f"reading the backups of the cluster {stanza}")
        return ChosenBackups(self.stanzas.open_for_restore(stanza), identifier, partial(self._open_successors, stanza))

    async def _open_successors(self, stanza: str, wall_s: float) -> list[list[BackupArchive]]:
        own = self.stanzas.read_local_ancestry()[-1].stanza if self.stanzas.has_local_data() else None
        successors = []
        for origin in await self.stanzas.list_stanzas():
            # A name has whole seconds.
            if origin.wall_s + 1 < wall_s or origin.stanza in (stanza, own):
                continue
            if any(ancestor.stanza == stanza for ancestor in await self.stanzas.read_ancestry(origin)):
                successors.append(self.stanzas.open_wal_only(origin.stanza))
        return successors

    async def _read_own_identifier(self) -> str | None:
        """Return the system identifier of this node's data, or else that of etcd's cluster.

        Backups must open without a valid certificate.  But a cluster may run then, so a node without
        data can't guess as a bare machine does.
        """
        found = read_system_identifier(self.stanzas.data_dir)
        if found is not None or self.ask_etcd is None:
            return found
        try:
            return await self.ask_etcd()
        except ConfigError as failure:
            why = f"etcd can't be asked whose backups these are: {failure.message}"
        if self.named is None and not self.stanzas.has_local_data():
            await self._ask_for_name(f"{why}\nThis node has no data either. The storage has these clusters")
        self.report(Caution(why))
        return None

    async def _find_stored_ancestry(self, identifier: str | None) -> Ancestry:
        """Return the ancestry of the running cluster, for a node that has none of its data."""
        clusters = await self.stanzas.list_stored_clusters()
        if found := _list_stanzas_in_use(clusters, identifier):
            return found[0].ancestry
        why = f"{self._describe_failures()}no storage shows backups of the cluster that runs on these machines"
        raise ambiguous_cluster_error(why, clusters, local_zone())

    async def _identify_stanza(self, stanza: str, ancestry: Ancestry = (), newest: str | None = None) -> str | None:
        """Return the system identifier that a stanza must have, if the last of `ancestry` has `newest`.

        The operator's name overrides that, if all storages answer and none has that cluster.  It
        does so only for the named stanza, and not for its ancestors.
        """
        if self.named not in (None, stanza):
            theirs = await self._read_named_ancestry()
            is_shared = shares_newest_identifier(theirs, stanza)
            ancestry, newest = theirs, await self._identify_stanza(self.named, ancestry, newest) if is_shared else None
        recorded, is_named = find_stanza_identifier(ancestry, stanza, newest), stanza == self.named
        if recorded is not None and not is_named:
            return recorded
        found = await self.stanzas.read_identifiers(stanza)
        if recorded is not None and (recorded in found.values() or self.stanzas.failures or not found):
            return recorded
        identifier = await self._agree_on_identifier(stanza, found)
        if not is_named and not can_be_ancestor(ancestry, stanza, newest, identifier):
            text = f"{OTHER_CLUSTER}: by its clock, {stanza} was installed again after this cluster had left it"
            raise ArchiveTaken(f"{text}. If that clock was wrong, add: {sh(t'--backups-of {stanza}')}")
        return identifier

    async def _agree_on_identifier(self, stanza: str, found: Mapping[StorageRole, str]) -> str | None:
        """Return the identifier in the storages.  The second alone proves nothing, unless the operator names it."""
        if not found and self.stanzas.failures:
            raise join_storage_errors(self.stanzas.failures)
        if len(set(found.values())) > 1:
            raise build_two_clusters_error()
        if stanza != self.named and found.keys() == {StorageRole.SECOND}:
            why = self._describe_failures() or f"the first storage has no backup of {stanza}.\n"
            await self._ask_for_name(f"{why}Nothing shows that {stanza} in the second storage is yours. Check that")
        return next(iter(found.values()), None)

    def _describe_failures(self) -> str:
        """Return a line for each storage that can't be read."""
        failures = self.stanzas.failures.items()
        return "".join(f"the {role} storage can't be read: {' '.join(x.message.split())}\n" for role, x in failures)

    async def _ask_for_name(self, why: str) -> NoReturn:
        """Raise ClusterUnclear, with the exact time of each cluster's last write."""
        raise ambiguous_cluster_error(why, await self.stanzas.list_stored_clusters(exact=True), local_zone())

    def check_in_place_restore(self, wall_s: float) -> None:
        """Raise RequestWrong if the moment is in another cluster's backups, or BeforeUpgrade."""
        own = self.stanzas.read_local_ancestry()
        stanza = self.named or stanza_at_time(own, wall_s)
        if stanza == own[-1].stanza == stanza_at_time(own, wall_s):
            return
        options = sh(t"--backups-of {stanza} --at {format_utc(wall_s)}")
        if (upgrade := stanzas_ended_by_upgrade(own).get(stanza)) is not None:
            text = (
                f"--in-place can't go back before the upgrade to PostgreSQL {upgrade.new_major}. "
                "Restore that moment beside the cluster, or only some tables with --table. Or make "
                f"a new cluster on bare machines, with postgres_major = {upgrade.old_major}: "
                f"`flightmode provision --from-backup {options}`"
            )
            raise BeforeUpgrade(text, hint=f"flightmode restore --at {format_utc(wall_s)}")
        why = (
            "--in-place can't go back before the backups got a new passphrase"
            if stanza in list_earlier_stanzas(own)
            else "--in-place can only go back within this cluster's own backups, and that moment is in those of another"
        )
        text = (
            f"{why}. Restore it beside the cluster, or make a new cluster on bare "
            f"machines: `flightmode provision --from-backup {options}`"
        )
        raise RequestWrong(text, hint=f"flightmode restore {options}")

    async def choose_for_new_cluster(self, wall_s: float | None) -> tuple[str, Sequence[str]]:
        """Return the stanza to restore, and its children that never finished a backup."""
        if self.named is not None:
            return await self._resolve_named_stanza(wall_s), ()
        clusters = await self.stanzas.list_stored_clusters()
        chosen = choose_cluster_to_restore(clusters, wall_s, self.stanzas.backup_every_s)
        if chosen is None:
            why = "several clusters with this name have backups, and any may be production"
            raise ambiguous_cluster_error(why, clusters, local_zone())
        stanza = chosen.birth.stanza
        if unread := self._describe_failures():
            doubt = f"It may have a newer cluster with this name. In the other storage, the newest is {stanza}"
            await self._ask_for_name(f"{unread}{doubt}. Check that it is yours")
        return stanza, tuple(each.stanza for each in children_without_backup(clusters, stanza))

    async def choose_for_known_cluster(self, system_identifier: str, wall_s: float | None) -> str:
        """Return the stanza of the cluster that etcd still knows.  Raises RequestWrong."""
        for each in _list_stanzas_in_use(await self.stanzas.list_stored_clusters(), system_identifier):
            if self._covers_moment(each, wall_s):
                return each.birth.stanza
        text = (
            "etcd on these machines still knows a cluster, and only takes data from that cluster's "
            "own backups. It has none that fit. Nothing was restored: start on bare machines"
        )
        raise RequestWrong(text, hint="flightmode provision --help")

    def _covers_moment(self, cluster: StoredCluster, wall_s: float | None) -> bool:
        existed = wall_s is None or cluster.birth.wall_s <= wall_s
        is_meant = self.named in (None, cluster.birth.stanza)
        return existed and is_meant and cluster.last_write_wall_s is not None

    async def _resolve_named_stanza(self, wall_s: float | None) -> str:
        """Return the named stanza, or its ancestor's for a moment before its birth."""
        return stanza_at_time(await self._read_named_ancestry(), wall_s)

    async def _read_named_ancestry(self) -> Ancestry:
        for birth in await self.stanzas.list_stanzas():
            if birth.stanza == self.named:
                return await self.stanzas.read_ancestry(birth)
        await self._ask_for_name(f"{self._describe_failures()}the storage has no cluster {self.named!r}")


def _list_stanzas_in_use(clusters: Sequence[StoredCluster], identifier: str | None) -> list[StoredCluster]:
    """Return those of one cluster.  One from before a new passphrase has its identifier too, but not its later data."""
    ended = find_rekeyed_clusters([each for each in clusters if each.system_identifier in (identifier, None)])
    return [each for each in clusters if each.system_identifier == identifier and each.birth.stanza not in ended]
