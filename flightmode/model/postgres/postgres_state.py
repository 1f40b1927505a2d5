"""The state of the local PostgreSQL, as observed at one moment."""

from dataclasses import dataclass
from enum import StrEnum

from flightmode.model.postgres.server_failure import ServerFailure
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory


class PostgresRunState(StrEnum):
    """The run state of the local PostgreSQL."""

    ABSENT = "absent"
    """There is no data directory, or it is empty."""
    STOPPED = "stopped"
    """No PostgreSQL process runs, not even a leftover backend."""
    DYING = "dying"
    """The postmaster is gone but some of its children still live."""
    STARTING = "starting"
    """PostgreSQL runs but does not answer yet: it is in recovery, or has just started."""
    STANDBY = "standby"
    PRIMARY = "primary"
    SILENT = "silent"
    """PostgreSQL runs and has answered before, but does not answer now.  Or it has no connection left."""


class PostgresRole(StrEnum):
    """The role in which PostgreSQL is started."""

    PRIMARY = "primary"
    STANDBY = "standby"


_OF_A_STANDBY = ("in archive recovery", "shut down in recovery")


@dataclass(frozen=True, slots=True)
class DataDirectory:
    """The state of a data directory, read from pg_controldata and from its files."""

    system_identifier: str
    pg_major: int
    timeline: int
    control_state: str
    """As pg_controldata prints it: "in production", "shut down", "shut down in recovery", …"""
    position: Lsn
    """A lower bound for the end of its WAL: the latest checkpoint, or the minimum recovery end."""
    standby_signal: bool
    unfinished: str | None = None
    """The unfinished operation, "rewind" or "clone". If set, the data is unusable."""

    @property
    def was_primary(self) -> bool:
        """Whether the directory last ran as a primary, and so may hold WAL that no other node has.

        That includes a server that was killed "in crash recovery". A directory that lacks
        standby.signal but is still "in archive recovery" is a standby whose promotion was
        interrupted (StartupXLOG removes the file first). As a primary it would write on the old
        timeline.
        """
        return not self.standby_signal and self.control_state not in _OF_A_STANDBY

    @property
    def was_standby(self) -> bool:
        """Whether the directory certainly last ran as a standby, and no promotion had begun."""
        return self.standby_signal and self.control_state in _OF_A_STANDBY

    @property
    def is_cleanly_shut_down(self) -> bool:
        return self.control_state in ("shut down", "shut down in recovery")


@dataclass(frozen=True, slots=True)
class WalReceiver:
    """The WAL receiver of a standby (pg_stat_wal_receiver)."""

    streaming: bool
    sender_host: str
    flushed: Lsn
    timeline: int
    heard_ago_s: float | None = None
    """How long ago the primary last sent a message, including keepalives."""
    pid: int | None = None
    """Each new connection has a new process."""


@dataclass(frozen=True, slots=True)
class ReplicationRow:
    """One row of pg_stat_replication on a primary."""

    name: str
    """application_name, which is the member's name."""
    streaming: bool
    sync_state: str
    """async | potential | sync | quorum"""
    sent: Lsn
    flushed: Lsn
    replayed: Lsn
    reply_marker: str
    """reply_time as text. A new value means a new reply; the standby's clock is not trusted."""
    pid: int
    """The walsender's pid. Each new connection has a new walsender."""


@dataclass(frozen=True, slots=True)
class PhysicalSlot:
    """One physical replication slot (pg_replication_slots)."""

    name: str
    active: bool
    wal_status: str
    """reserved | extended | unreserved | lost"""


@dataclass(frozen=True, slots=True)
class WalRetention:
    """From where our own slots keep WAL (restart_lsn).  A lost slot is left out."""

    for_members: tuple[tuple[str, Lsn], ...] = ()
    for_backups: Lsn | None = None
    segment_bytes: int = 1


NOTHING_RETAINED = WalRetention()

NOT_OURS = ("?",)
"""The value of `PostgresView.sync_names` for a setting that Flightmode did not write."""


@dataclass(frozen=True, slots=True)
class SyncProof:
    """Proof that every commit after `since` waits for `names`, until the postmaster restarts."""

    names: tuple[str, ...]
    since: Lsn
    started: str


@dataclass(frozen=True, slots=True)
class PostgresView:
    """The local Postgres."""

    run: PostgresRunState
    data: DataDirectory | None = None
    history: TimelineHistory | None = None
    """The current timeline and its ancestors; None: unknown."""
    position: Lsn = NOWHERE
    """How far WAL is flushed here: written by a primary; received, or replayed, by a standby."""
    replayed: Lsn = NOWHERE
    following: str | None = None
    """The member that the *effective* primary_conninfo names; None when it is empty."""
    receiver: WalReceiver | None = None
    starved: bool = False
    """Whether a standby has replayed all of its WAL, and its last attempt to get more failed."""
    sync_names: tuple[str, ...] = ()
    """The members in the *effective* synchronous_standby_names (pg_settings), sorted."""
    sync_since: Lsn | None = None
    """The LSN from which every commit is proven to wait for `sync_names`; None: not proven."""
    is_witness_wait_proven: bool = False
    """Whether commits are proven to wait, if `sync_names` is the witness. No decision depends on it."""
    replicas: tuple[ReplicationRow, ...] = ()
    """The standbys' connections, and the witness's."""
    slots: tuple[PhysicalSlot, ...] = ()
    oldest_wal: Lsn = NOWHERE
    """The start of the oldest WAL that this server still has; NOWHERE: unknown."""
    admits_clients: bool = True
    """Whether pg_hba admits roles other than Flightmode's own (S8)."""
    pending_restart: tuple[str, ...] = ()
    """Settings that wait for a restart."""
    lowered_commit: tuple[str, ...] = ()
    """Roles or databases for which synchronous_commit is set below `on` (S2): a loud warning."""
    disk_free: float = 1.0
    """The free fraction of the data directory's file system, 0..1."""
    replaced: tuple[str, ...] = ()
    """The directories with old data that a clone has replaced (I10)."""
    prepared: bool = False
    """Flightmode's roles and settings are in place. This is known only for a running primary."""
    stray_settings: tuple[str, ...] = ()
    """Safety-critical settings with an unsafe value, as `name = value`. Each raises a warning."""
    unfit_locales: tuple[str, ...] = ()
    """Warnings about databases whose locale is missing on this host, or sorts differently here."""
    outgrown: bool = False
    """The standby has paused replay, because a setting such as max_connections is now higher on its
    primary. It must restart with the higher value."""
    refused_settings: tuple[str, ...] = ()
    """PostgreSQL's errors about its new settings.  The previous settings stay in force."""

    taken_out: tuple[str, ...] = ()
    """Managed settings that were set by hand, and that the agent recently removed from
    postgresql.auto.conf. They raise a warning."""

    last_words: str = ""
    """PostgreSQL's error message when it refuses a login, or when its last start failed."""

    failure: ServerFailure | None = None
    """What keeps a server from running, or a standby from seeing its rows.  None: nothing, or it is unknown."""

    newest_timeline: int = 0
    """The highest timeline whose history file is here, even if none of its WAL is. It is known only
    for a standby that does not stream; otherwise it is 0."""

    retention: WalRetention = NOTHING_RETAINED
    usable_walsenders: int | None = None
    """max_wal_senders, less the connections that are not a member's; None: unknown."""
    damaged_conf: tuple[str, ...] = ()
    """The copies of the files of settings that have lost damaged lines."""
    is_marked_ahead: bool = False
    """An older release has found that the data has WAL which the primary has overwritten (FM633)."""

    def find_replica(self, name: str) -> ReplicationRow | None:
        return next((row for row in self.replicas if row.name == name), None)

    def find_slot(self, name: str) -> PhysicalSlot | None:
        return next((slot for slot in self.slots if slot.name == name), None)


@dataclass(frozen=True, slots=True)
class PrimaryProbe:
    """The result of probing the primary with a new connection and a small write (S10)."""

    failing_since_s: float | None = None
    """Since when (boottime) the probes have failed; None: they pass, or none is running."""
    why: str = ""
    deaf_since_s: float | None = None
    """Since when new connections have failed; None: the last probe could connect."""
    failed_s: float | None = None
    """When the last probe failed. Only the next probe can show whether the failure has lasted."""
    passed_s: float | None = None
    """When the last probe started, if it passed."""
    unwritten_since_s: float | None = None
    """Since when no probe has passed, whether PostgreSQL was silent or answered with an error."""
    unwritten_why: str = ""


NOT_PROBED = PrimaryProbe()


@dataclass(frozen=True, slots=True)
class FenceView:
    """The state that the fence reports."""

    reachable: bool
    running: bool = False
    """A postmaster that the fence started is running."""
    tree_empty: bool = True
    """No process remains of any PostgreSQL that the fence started."""
    role: PostgresRole | None = None
    term: int = 0
    deadline_s: float | None = None
    """Boottime at which Postgres is stopped; None with `lifted` False: no permission was given."""
    lifted: bool = False
    """No deadline applies (mode solo, I6)."""
    expired: bool = False
    level: str = "fence"
    exited_s: float | None = None
    """When the last postmaster exited."""
    ended_by: str | None = None
    """Why the permission ended: deadline | clock jump | void."""
