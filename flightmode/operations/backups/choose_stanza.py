"""Finds the cluster whose backups a restore reads (B4)."""

from collections.abc import Sequence
from dataclasses import dataclass

from flightmode.backup.stanza_naming import (
    ambiguous_cluster_error,
    children_without_backup,
    choose_cluster_to_restore,
    find_rekeyed_clusters,
    list_earlier_stanzas,
    stanza_at_time,
    stanzas_ended_by_upgrade,
)
from flightmode.errors import BeforeUpgrade, RequestWrong, shell_quote
from flightmode.model.stanza import StoredCluster
from flightmode.operations.backups.parse_time import format_utc, local_zone
from flightmode.operations.local.progress_events import Report
from flightmode.repository.find_stanzas import StanzaFinder
from flightmode.repository.port import BackupArchive


@dataclass(frozen=True, slots=True)
class StanzaChooser:
    """Chooses a stanza.  Its methods raise ClusterUnclear, MomentUnreachable and ArchiveError."""

    stanzas: StanzaFinder
    report: Report
    named: str | None = None
    """The value of `--backups-of`."""

    async def find_other_archive(self, wall_s: float | None) -> BackupArchive | None:
        """Return the backups that hold a moment, unless they are those of this node's data."""
        if self.stanzas.has_local_data():
            own = self.stanzas.read_local_ancestry()
            stanza = stanza_at_time(own, wall_s) if self.named is None else await self._resolve_named_stanza(wall_s)
            if stanza == own[-1].stanza:
                return None
        else:
            stanza, _ = await self.choose_for_new_cluster(wall_s)
        self.report(f"reading the backups of the cluster {stanza}")
        return self.stanzas.open_for_restore(stanza)

    def check_in_place_restore(self, wall_s: float) -> None:
        """Raise RequestWrong if the moment is in another cluster's backups, or BeforeUpgrade."""
        own = self.stanzas.read_local_ancestry()
        stanza = self.named or stanza_at_time(own, wall_s)
        if stanza == own[-1].stanza == stanza_at_time(own, wall_s):
            return
        options = f"--backups-of {shell_quote(stanza)} --at {format_utc(wall_s)}"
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
        for role, failure in self.stanzas.failures.items():
            why = (
                f"the {role} storage can't be read: {' '.join(failure.message.split())}\n"
                f"It may have a newer cluster with this name. In the {role.other} storage, "
                f"the newest is {chosen.birth.stanza}. Check that it is yours"
            )
            raise ambiguous_cluster_error(why, await self.stanzas.list_stored_clusters(exact=True), local_zone())
        stanza = chosen.birth.stanza
        return stanza, tuple(each.stanza for each in children_without_backup(clusters, stanza))

    async def choose_for_known_cluster(self, system_identifier: str, wall_s: float | None) -> str:
        """Return the stanza of the cluster that etcd still knows.  Raises RequestWrong."""
        clusters = await self.stanzas.list_stored_clusters()
        # A stanza from before a new passphrase has the same identifier, and lacks the later data.
        for each in (x for x in clusters if x.birth.stanza not in find_rekeyed_clusters(clusters)):
            if each.system_identifier == system_identifier and self._covers_moment(each, wall_s):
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
        for birth in await self.stanzas.list_stanzas():
            if birth.stanza == self.named:
                return stanza_at_time(await self.stanzas.read_ancestry(birth), wall_s)
        why = f"the storage has no cluster {self.named!r}"
        raise ambiguous_cluster_error(why, await self.stanzas.list_stored_clusters(), local_zone())
