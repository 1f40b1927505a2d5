"""The record that a node publishes at `members/<node>`, and how other nodes see it."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from flightmode.model.backups.witness_wal import WitnessWalProgress
from flightmode.model.cluster.failover_readiness_results import NodeReadiness, SecretsProgress
from flightmode.model.cluster.heartbeat import RoundTrip
from flightmode.model.cluster.slow_disk import SlowDisk
from flightmode.model.postgres.login_refusal import LoginRefusal
from flightmode.model.postgres.major_upgrade import UpgradeReport
from flightmode.model.postgres.old_data import AHEAD_SUFFIX
from flightmode.model.postgres.postgres_state import PhysicalSlot, PostgresRunState
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory

OPERATOR: Final = "operator"
"""The name on the cluster operator's certificate. No application host has this name."""

NO_FENCE = "none"
"""The `fence_level` of a node whose fence does not answer.

Such a node can't promote, start or stop PostgreSQL.
"""


class NodeKind(StrEnum):
    DATABASE = "database"
    WITNESS = "witness"


@dataclass(frozen=True, slots=True)
class ClusterNode:
    """A node as configured in flightmode.toml."""

    name: str
    kind: NodeKind
    host: str
    """The address at which the other nodes reach it."""
    postgres_port: int = 5432
    api_port: int = 8008
    heartbeat_port: int = 8009


@dataclass(frozen=True, slots=True)
class WalEndReport:
    """Where a node's WAL ends, as read from its files for the leader's survey (S15)."""

    survey_id: int
    end: Lsn | None
    """A position on the record's `history`.  None: the data is damaged."""


@dataclass(frozen=True, slots=True)
class MemberRecord:
    """A node's report about itself."""

    name: str
    kind: NodeKind
    version: str
    machine: str
    """The host's machine id, to detect two agents with the same name."""
    term: int
    """The term it last saw."""
    run: PostgresRunState
    system_identifier: str | None
    history: TimelineHistory | None
    position: Lsn
    replayed: Lsn
    following: str | None
    streaming: bool
    slots: tuple[PhysicalSlot, ...]
    admits_clients: bool
    job: str | None
    problem: str | None
    """`CODE: text` of the problem that keeps the node from doing its job, if any."""
    disk_free: float
    fence_level: str
    pending_restart: tuple[str, ...]
    warnings: tuple[str, ...] = ()
    suspects: int | None = None
    """The current term, if this node misses every sign of life of the leader's host (S3.1)."""
    takes_up: bool = False
    """The node accepts a given term by a swap before it promotes (`ClusterState.given`). False: its
    version promotes at once, so the term could not be taken back safely."""
    fence_term: int = 0
    """The highest term that its fence has served. A state with a lower term is outdated."""
    parting: bool = False
    """The node's primary is about to be stopped on purpose: start no new work there."""
    oldest_wal: Lsn = NOWHERE
    """A standby whose WAL ends before this position can't stream from this node."""
    readiness: NodeReadiness | None = None
    """The last readiness check. None if it is over a minute old, or the node's version has none."""
    certificate_ends_wall_s: float | None = None
    wall_s: float | None = None
    """The node's wall clock when it wrote this record, in whole seconds."""
    replaced: tuple[str, ...] = ()
    """Directories that hold the node's old data, which a clone has replaced (I10)."""
    writes_fail: str | None = None
    """Why this primary has failed its write probe for ten seconds, if it has."""
    refused_login: LoginRefusal | None = None
    """A login that its PostgreSQL keeps refusing, for the other nodes to try."""
    accepted_logins: tuple[LoginRefusal, ...] = ()
    """The other nodes' refused logins that its PostgreSQL accepts.  An older release tries none."""
    round_trips: tuple[RoundTrip, ...] = ()
    """To each node that this one sends heartbeats to.  A witness sends none."""
    upgrade: UpgradeReport | None = None
    """Its part of the last major upgrade, if the cluster has had one."""
    secrets: SecretsProgress | None = None
    """The unfinished changes of its secrets.  None: it runs an older release, or has just started."""
    knows_witness_wal: bool = False
    """False: its release neither sends nor stores the witness's WAL."""
    witness_wal: WitnessWalProgress | None = None
    """A leader's last look at the witness in this term.  It is current only while `run` is PRIMARY."""
    witness_lacks_since_wall_s: float | None = None
    """Since when a witness that should keep up does not, by the clock of `wall_s`."""
    slow_disk: SlowDisk | None = None
    """The disk of its WAL, while that is slow.  An older release does not measure it."""
    waited_because: str | None = None
    """With `suspects`: why it waited longer than `suspect_after_s`. Only for the failover's reason."""
    has_replayed_all: bool = False
    """This standby has found no WAL after `replayed`.  Otherwise its positions may be lower bounds."""
    survey_id: int = 0
    """This leader has booted, and asks the other nodes where their WAL ends.  0: it does not."""
    wal_end: WalEndReport | None = None
    reports_wal_end: bool = False
    """False: its release never sets `wal_end`."""
    wal_proven_in_boot: str | None = None
    """The `boot_id` under which it has run a primary or a caught-up standby.  A restarted agent reads that here."""

    @property
    def kept_ahead(self) -> tuple[str, ...]:
        """Those of `replaced` that may have commits which the cluster lacks."""
        return tuple(each for each in self.replaced if each.endswith(AHEAD_SUFFIX))


@dataclass(frozen=True, slots=True)
class ObservedMember:
    """A member's record, and when this node first saw its last change (own clock)."""

    member: MemberRecord
    revision: int
    changed_s: float
