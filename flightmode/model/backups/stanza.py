"""The clusters of one name in a backup storage.  Each writes to its own pgBackRest stanza (B4)."""

from dataclasses import dataclass
from typing import Final

UPGRADES: Final = "flightmode.upgrades"
"""The file in the data directory that lists its major upgrades, oldest first, as JSON."""


@dataclass(frozen=True, slots=True)
class StanzaUpgrade:
    """A major upgrade.  It ends one stanza and begins the next, because no WAL crosses it."""

    wall_s: float
    """A moment after the old version's last commit, and before the new version's first."""
    old_major: int
    new_major: int
    timeline: int
    end: int
    """The old version's last timeline, and the LSN of its shutdown checkpoint."""
    segment_bytes: int
    old_identifier: str | None = None
    """The old version's system identifier.  Older releases did not record it."""


@dataclass(frozen=True, slots=True)
class ClusterOrigin:
    """How a cluster began.  The first one has only its `stanza`, which is the cluster name."""

    stanza: str
    wall_s: float = 0.0
    """When it was made from the backups of its parent, or upgraded."""
    restored_wall_s: float | None = None
    """The time of the last commit that it got from its parent."""
    asked_wall_s: float | None = None
    """The moment that the operator asked for.  None: the newest."""
    upgrade: StanzaUpgrade | None = None
    """Set if it is its parent after a major upgrade."""
    sealed_passphrase: str | None = None
    """Set if it is its parent with a new passphrase: the old one, encrypted with the new one."""
    is_pending: bool = False
    """The stanza is being filled for a new passphrase, and the cluster still uses the parent's."""
    parent_identifier: str | None = None
    """The parent's system identifier, if it has another.  Older releases did not record it."""
    used_second: bool = False
    """Whether its data came from the second storage."""


Ancestry = tuple[ClusterOrigin, ...]
"""A cluster's ancestors, oldest first, and then the cluster itself."""


@dataclass(frozen=True, slots=True)
class StoredCluster:
    """What the storage shows of one cluster."""

    ancestry: Ancestry
    last_write_wall_s: float | None
    """When it last stored WAL or a backup.  None: it has no backup."""
    system_identifier: str | None = None
    newest_file: str = ""
    """The highest name in its WAL, if that was listed."""
    last_backup_wall_s: float = 0.0
    """When its newest backup began."""

    @property
    def birth(self) -> ClusterOrigin:
        return self.ancestry[-1]
