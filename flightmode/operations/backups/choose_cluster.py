"""Finds the cluster whose backups a restore reads (B4)."""

from collections.abc import Sequence
from dataclasses import dataclass

from flightmode.backup.stanzas import (
    clear_choice,
    ended_by_upgrade,
    find_renewed,
    list_ended,
    lost_children,
    stanza_at,
    unclear,
)
from flightmode.errors import BeforeUpgrade, RequestWrong, typed
from flightmode.model.stanza import StoredCluster
from flightmode.operations.backups.parse_time import my_zone, written
from flightmode.operations.local.progress import Report
from flightmode.repository.port import Archive
from flightmode.repository.stanzas import Stanzas


@dataclass(frozen=True, slots=True)
class Choosing:
    """Chooses a stanza.  Its methods raise ClusterUnclear, MomentUnreachable and ArchiveError."""

    stanzas: Stanzas
    report: Report
    named: str | None = None
    """The value of `--backups-of`."""

    async def elsewhere(self, wall_s: float | None) -> Archive | None:
        """Return the backups that hold a moment, unless they are those of this node's data."""
        if self.stanzas.has_data():
            own = self.stanzas.own()
            stanza = stanza_at(own, wall_s) if self.named is None else await self._named(wall_s)
            if stanza == own[-1].stanza:
                return None
        else:
            stanza, _ = await self.for_new_cluster(wall_s)
        self.report(f"reading the backups of the cluster {stanza}")
        return self.stanzas.reader(stanza)

    def check_in_place(self, wall_s: float) -> None:
        """Raise RequestWrong if the moment is in another cluster's backups, or BeforeUpgrade."""
        own = self.stanzas.own()
        stanza = self.named or stanza_at(own, wall_s)
        if stanza == own[-1].stanza == stanza_at(own, wall_s):
            return
        options = f"--backups-of {typed(stanza)} --at {written(wall_s)}"
        if (upgrade := ended_by_upgrade(own).get(stanza)) is not None:
            text = (
                f"--in-place can't go back before the upgrade to PostgreSQL {upgrade.new_major}. "
                "Restore that moment beside the cluster, or only some tables with --table. Or make "
                f"a new cluster on bare machines, with postgres_major = {upgrade.old_major}: "
                f"`flightmode provision --from-backup {options}`"
            )
            raise BeforeUpgrade(text, hint=f"flightmode restore --at {written(wall_s)}")
        why = (
            "--in-place can't go back before the backups got a new passphrase"
            if stanza in list_ended(own)
            else "--in-place can only go back within this cluster's own backups, and that moment "
            "is in those of another"
        )
        text = (
            f"{why}. Restore it beside the cluster, or make a new cluster on bare "
            f"machines: `flightmode provision --from-backup {options}`"
        )
        raise RequestWrong(text, hint=f"flightmode restore {options}")

    async def for_new_cluster(self, wall_s: float | None) -> tuple[str, Sequence[str]]:
        """Return the stanza to restore, and its children that never finished a backup."""
        if self.named is not None:
            return await self._named(wall_s), ()
        clusters = await self.stanzas.clusters()
        chosen = clear_choice(clusters, wall_s, self.stanzas.backup_every_s)
        if chosen is None:
            why = "several clusters with this name have backups, and any may be production"
            raise unclear(why, clusters, my_zone())
        stanza = chosen.birth.stanza
        return stanza, tuple(each.stanza for each in lost_children(clusters, stanza))

    async def for_known_cluster(self, system_identifier: str, wall_s: float | None) -> str:
        """Return the stanza of the cluster that etcd still knows.  Raises RequestWrong."""
        clusters = await self.stanzas.clusters()
        # A stanza from before a new passphrase has the same identifier, and lacks the later data.
        for each in (x for x in clusters if x.birth.stanza not in find_renewed(clusters)):
            if each.system_identifier == system_identifier and self._holds(each, wall_s):
                return each.birth.stanza
        text = (
            "etcd on these machines still knows a cluster, and only takes data from that cluster's "
            "own backups. It has none that fit. Nothing was restored: start on bare machines"
        )
        raise RequestWrong(text, hint="flightmode provision --help")

    def _holds(self, cluster: StoredCluster, wall_s: float | None) -> bool:
        existed = wall_s is None or cluster.birth.wall_s <= wall_s
        is_meant = self.named in (None, cluster.birth.stanza)
        return existed and is_meant and cluster.last_write_wall_s is not None

    async def _named(self, wall_s: float | None) -> str:
        """Return the named stanza, or its ancestor's for a moment before its birth."""
        for birth in await self.stanzas.births():
            if birth.stanza == self.named:
                return stanza_at(await self.stanzas.ancestry(birth), wall_s)
        why = f"the storage has no cluster {self.named!r}"
        raise unclear(why, await self.stanzas.clusters(), my_zone())
