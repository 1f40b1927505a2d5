"""The settings that a decision may depend on.  Times in seconds."""

from dataclasses import dataclass

from flightmode.model.cluster.member import ClusterNode, NodeKind


@dataclass(frozen=True, slots=True)
class Policy:
    """The settings from flightmode.toml. They are meant to be equal on all nodes."""

    nodes: tuple[ClusterNode, ...]
    bootstrap: str
    """The database node that creates the cluster when there is none yet."""
    pg_major: int
    ttl_s: float = 5.0
    """The length of the leader's lease: how long a leader that does not renew keeps the lead."""
    renew_every_s: float = 1.0
    margin: float = 0.1
    """The fraction of the ttl that is reserved for clock drift and slow scheduling (I8)."""
    suspect_after_s: float = 1.5
    """How long two nodes must miss every sign of life of the leader's host before the standby takes
    over without waiting for the ttl (S3.1). 0 disables this fast path."""
    standby_silent_s: float = 2.0
    """After this time without a sign of life from the sync standby, the leader switches to solo."""
    standby_lost_s: float = 0.8
    """Replaces `standby_silent_s` when the heartbeats of the standby's host stop too; 0: off."""
    stable_for_s: float = 0.25
    """How long a standby must stream before it enters the sync set. No node can take over meanwhile.
    This only keeps out a WAL receiver that fails at once: the proof of S2 does not rest on it."""
    stable_after_flap_s: float = 10.0
    """Replaces `stable_for_s` for a standby that was removed twice within `flap_window_s`."""
    flap_window_s: float = 60.0
    member_fresh_s: float = 3.0
    """A member record that has not changed for longer than this is stale."""
    handover_patience_s: float = 2.0
    """How long the leader waits for a standby to accept a handover before it restarts in place."""
    start_patience_s: float = 10.0
    """How long a primary may take to start while a promotable standby is waiting."""
    promote_patience_s: float = 5.0
    switchover_patience_s: float = 10.0
    """How long the leader tries to complete a switchover once Postgres is being stopped."""
    settle_s: float = 0.5
    """How long a planned stop of a primary waits for running transactions, while the proxies start
    no new ones. Clients that bypass the proxies are not held."""
    stop_patience_s: float = 2.0
    """A planned stop waits this long for logical walsenders, then falls back to SIGQUIT (S5)."""
    hang_after_s: float = 4.0
    """A primary that accepts no new connection, or no small write, for this time is killed if a
    standby could take over (S10).  0 means never."""
    crashes_max: int = 2
    """After this number of crashes within `crash_window_s`, PostgreSQL restarts in place."""
    crash_window_s: float = 600.0
    disk_floor: float = 0.02
    """A node is never promoted while less than this fraction of its disk is free."""
    job_retry_s: float = 5.0
    """The delay before a failed job, such as a clone or a rewind, is tried again."""
    pause_grace_s: float = 60.0
    """Followers honour a pause for this long after its end, because wall clocks differ."""
    proxies: tuple[str, ...] = ()
    """The addresses of the application machines. Each runs a proxy."""
    backups: bool = False
    """Whether WAL is archived, so that a standby can fetch WAL that its leader no longer has."""
    wait_for_witness: bool = False
    """Whether commits wait for the witness in mode solo, while it answers."""
    people: tuple[str, ...] = ()
    """The people who get alerts, in calling order. No failover decision depends on this."""

    def find_node(self, name: str) -> ClusterNode | None:
        return next((node for node in self.nodes if node.name == name), None)

    @property
    def wal_witness(self) -> str | None:
        """The witness that gets a copy of the WAL."""
        return next((node.name for node in self.nodes if node.kind is NodeKind.WITNESS), None)

    @property
    def database_nodes(self) -> tuple[str, ...]:
        return tuple(node.name for node in self.nodes if node.kind is NodeKind.DATABASE)
