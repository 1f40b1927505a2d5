"""A node's periodic checks, outside its main loop, of what the next failover will need."""

from dataclasses import dataclass
from typing import Final

from flightmode.model.cluster.slow_disk import SlowDisk
from flightmode.model.postgres.replaced_dir import ReplacedDir

SEEN_FOR_S: Final = 60.0
"""A check that is older than this is stale."""
CHOSEN_PER_MACHINE: Final = frozenset(
    ("recovery_init_sync_method", "hot_standby_feedback", "effective_cache_size", "maintenance_work_mem")
)
"""Settings that Flightmode fits to each node's file system, logical slots and memory."""


@dataclass(frozen=True, slots=True)
class InaccessibleFiles:
    """Files and directories among a node's data that PostgreSQL's user can't read or write."""

    user: str
    paths: tuple[str, ...]
    """The first few."""
    has_more: bool
    roots: tuple[str, ...]
    """Where they all are: the data directory, the directory of the WAL, or those of tablespaces."""


@dataclass(frozen=True, slots=True)
class NodeReadiness:
    """The result of a node's self-check. It is part of the member record, written every second."""

    room: float = 1.0
    """The free fraction of the disk that holds etcd and the journal, 0..1."""
    missing_libraries: tuple[str, ...] = ()
    """Libraries that its databases use and this machine lacks, each as `library (database)`."""
    settings: tuple[str, ...] = ()
    """`name=digest` for the settings that should be equal on all nodes. No value is revealed."""
    connections: int = 0
    """The number of clients. A standby counts only those that were active in the last minute."""
    connections_max: int = 0
    """How many clients PostgreSQL accepts, not counting the reserved connections."""
    clients: tuple[str, ...] = ()
    """The addresses of the proxies that are connected, sorted."""
    unreached_by: tuple[str, ...] | None = None
    """The primary's proxies that this standby has missed in several checks in a row.  None: an older release."""
    altered: tuple[str, ...] | None = None
    """The names of the settings that come from ALTER SYSTEM.  None: an older release."""
    libc: str = ""
    """The C library, like `glibc 2.36`.  Empty: an older release."""
    sorted_otherwise: str = ""
    """Some names of the indexes whose collation has another version on this machine."""
    fold_case: str = ""
    """Some names of the indexes that depend on the C library's upper and lower case."""
    newer_extensions: str = ""
    """Some extensions that have a newer version in a database than this machine's files."""
    outdated_indexes: str = ""
    """Some names of the indexes that are older than a fix which asks for their rebuild."""
    has_server_library: bool | None = None
    """Whether the file of the proxies' library is there.  None: a witness, or an older release."""
    has_room_for_copy: bool | None = None
    """Whether a new copy of the data fits beside the old one.  None: it is unknown."""
    old_data: tuple[ReplacedDir, ...] = ()
    inaccessible_files: InaccessibleFiles | None = None
    witness_logs_ahead: tuple[int, ...] = ()
    """The witness's logs with WAL that this leader lacked at its start."""
    witness_timelines_ahead: tuple[int, ...] = ()
    """The timeline of each of those."""


@dataclass(frozen=True, slots=True)
class SecretsProgress:
    """Which changes of a node's secrets are not finished.  A witness knows of none."""

    is_renewing: bool = False
    """`secrets renew` has begun, and not yet given every process the new heartbeat key."""


@dataclass(frozen=True, slots=True)
class EtcdMemberHealth:
    """The health of etcd's members, as one node observed it."""

    seen_s: float
    """The time of the last check (own clock)."""
    well: tuple[str, ...] = ()
    """The nodes whose member answers and follows a leader."""
    ailed: tuple[tuple[str, float], ...] = ()
    """The nodes whose member has been unhealthy, each with the last such time (own clock)."""


@dataclass(frozen=True, slots=True)
class ReadinessSurvey:
    """One node's latest checks of its own readiness and of etcd's members."""

    readiness: NodeReadiness | None = None
    readiness_s: float = 0.0
    """When `readiness` was checked (own clock)."""
    votes: EtcdMemberHealth | None = None
    load: str = ""
    """How the machine was overloaded in the last seconds.  Empty: nothing was measured."""
    secrets: SecretsProgress | None = None
    slow_disk: SlowDisk | None = None

    def readiness_if_fresh(self, now_s: float) -> NodeReadiness | None:
        """Return the readiness if it was checked recently, or else None."""
        return self.readiness if now_s - self.readiness_s <= SEEN_FOR_S else None


NOT_SURVEYED: Final = ReadinessSurvey()
