"""Every setting: its type, default, range and meaning.

The reference page, `flightmode explain settings` and the error messages are all made from
these classes; a setting is described here, or in the file of its table, and nowhere else.
"""

from pathlib import Path
from typing import Literal

from pydantic import Field

from flightmode.config.api import ApiSettings
from flightmode.config.app import Application
from flightmode.config.backup import Backup
from flightmode.config.cache import CacheTable
from flightmode.config.drills import DrillSettings
from flightmode.config.entry import Entry
from flightmode.config.jobs import JobSettings
from flightmode.config.people import Alerts, Dependency, Person, Website
from flightmode.config.provision import OwnSshPort, OwnSshUser, Provision, SshAlias
from flightmode.config.proxy import Proxy
from flightmode.config.section import Location, Section, seconds_field
from flightmode.config.status_page import StatusPage
from flightmode.config.string_patterns import ADDRESS, HBA_FROM, HBA_NAMES, LINE, NAME, SYSTEM_USER, Line
from flightmode.config.uploads import Uploads
from flightmode.config.uptime import Uptime
from flightmode.model.app.app_role import APP
from flightmode.model.backups.staging_copy_record import STAGING_USER
from flightmode.model.backups.witness_wal import WAL_PORT
from flightmode.model.cluster.member import NodeKind
from flightmode.model.cluster.policy import Policy
from flightmode.model.hosts.api_and_ssh_address import API_PORT, TLS_DIRECTORY
from flightmode.model.postgres.major_upgrade import NEWEST_MAJOR

_POLICY = Policy(nodes=(), bootstrap="", pg_major=15)
"""The source of the defaults of [timing] and [guards]."""

Parameter = str | bool | int | float


class Cluster(Section):
    """The cluster's name, PostgreSQL version and first primary."""

    name: str = Field(pattern=NAME, description="The name of this cluster. Lower-case letters, digits, - and _.")
    postgres_major: int = Field(
        default=15,
        ge=14,
        le=NEWEST_MAJOR,
        description="The major version of PostgreSQL, the same on all nodes. `init` writes 18. "
        "If the system lacks it, `provision` adds the PostgreSQL project's repository.",
    )
    bootstrap: str | None = Field(
        default=None,
        pattern=NAME,
        description="The database node that creates the database if there is none yet. Default: "
        "the first database node.",
    )


class NodeSettings(Section):
    """One machine. NAME is the node's name: lower-case letters, digits and _."""

    kind: NodeKind = Field(
        default=NodeKind.DATABASE,
        description="`database` runs PostgreSQL. `witness` is a small machine that votes as a tie-breaker, "
        "and keeps an encrypted copy of the newest WAL. Ideally it runs at another provider.",
    )
    host: str = Field(
        min_length=1,
        max_length=253,
        pattern=ADDRESS,
        description="The IP address that the other nodes connect to. Host names are refused, "
        "because etcd only listens on IP addresses.",
    )
    postgres_port: int = Field(default=5432, ge=1, le=65535, description="The PostgreSQL port.")
    api_port: int = Field(default=API_PORT, ge=1, le=65535, description="The port of the agent's HTTPS API.")
    heartbeat_port: int = Field(
        default=8009, ge=1, le=65535, description="The port for heartbeats from the other nodes, over UDP and TCP."
    )
    etcd_client_port: int = Field(default=2379, ge=1, le=65535, description="The etcd port for clients.")
    etcd_peer_port: int = Field(default=2380, ge=1, le=65535, description="The etcd port for the other members.")
    wal_port: int = Field(
        default=WAL_PORT, ge=1, le=65535, description="The port on which a witness receives its copy of the WAL."
    )
    ssh_user: OwnSshUser = None
    ssh_port: OwnSshPort = None
    ssh_alias: SshAlias = None


class HbaRule(Section):
    """One line of pg_hba.conf. The lines that Flightmode needs come first."""

    type: Literal["local", "host", "hostssl", "hostnossl", "hostgssenc"] = Field(
        default="hostssl", description="As in pg_hba.conf; `hostssl` accepts encrypted connections only."
    )
    database: str = Field(default="all", pattern=HBA_NAMES, description="Database names, or `all`.")
    user: str = Field(default="all", pattern=HBA_NAMES, description="Role names, or `all`.")
    address: str | None = Field(
        default=None,
        pattern=HBA_FROM,
        description="The client addresses, like 10.0.0.0/8. Required for every type except `local`.",
    )
    method: Literal["scram-sha-256", "cert", "peer", "ident", "pam", "reject", "md5"] = Field(
        default="scram-sha-256", description="How clients authenticate."
    )


class Postgres(Section):
    """The PostgreSQL server of each database node."""

    data_dir: Location = Field(
        default=Path("/var/lib/flightmode/postgres"),
        description="The data directory. Its parent must be writable by `user`, so that an old "
        "copy can be kept beside it.",
    )
    bin_dir: Location | None = Field(
        default=None, description="The directory of initdb and postgres. Default: found automatically."
    )
    socket_dir: Location = Field(
        default=Path("/run/flightmode/postgres"), description="The directory of the Unix socket."
    )
    also_at: tuple[str, ...] = Field(
        default=(),
        description="Where else PostgreSQL listens: addresses like `localhost`, `*` for all "
        "addresses, and socket directories like `/var/run/postgresql`. `init --adopt` copies them "
        "from the old server.",
    )
    user: str = Field(
        default="postgres", pattern=SYSTEM_USER, description="The system user that PostgreSQL runs as; never root."
    )
    staging_user: str = Field(
        default=STAGING_USER,
        pattern=SYSTEM_USER,
        description="The system user that a staging copy runs as. `provision` creates it. If it is "
        "the same as `user`, a superuser of the copy can take over production.",
    )
    tls: bool = Field(
        default=True,
        description="Encrypt connections between nodes and from clients. Only turn it off for a "
        "PostgreSQL that was built without TLS.",
    )
    copy_mb_per_s: int = Field(
        default=100,
        ge=1,
        le=1024,
        description="The maximum speed at which a new standby copies from the primary, in MB/s. It "
        "keeps the copy from slowing down the primary's clients.",
    )
    extensions: tuple[Line, ...] = Field(
        default=(),
        description='The extensions whose files every database node gets, like ["vector", '
        '"postgis"]. Those that need it are also preloaded.',
    )
    tune: bool = Field(
        default=True,
        description="Fit `shared_buffers` to each node's memory, plan queries for an SSD, and count them "
        "with pg_stat_statements. Your `parameters` win. `init` turns it off for an adopted server.",
    )
    parameters: dict[str, Parameter] = Field(
        default={},
        description="Additional PostgreSQL settings, as in postgresql.conf. Settings that "
        "Flightmode depends on are refused.",
    )
    hba: tuple[HbaRule, ...] = Field(
        default=(), description="Which clients may connect from where. Without a rule, no client may connect directly."
    )


class Timing(Section):
    """Timeouts and intervals. The defaults fit round trips of up to 150 ms between nodes."""

    ttl_s: float = seconds_field(
        _POLICY.ttl_s,
        1,
        60,
        "How long a silent leader keeps its right to write. Writes stop for this long if the "
        "primary's machine dies and no second node can confirm the loss. Otherwise "
        "`suspect_after_s` applies.",
    )
    renew_every_s: float = seconds_field(
        _POLICY.renew_every_s, 0.1, 20, "How often the leader renews its right to write."
    )
    margin: float = seconds_field(
        _POLICY.margin,
        0.05,
        0.5,
        "The fraction of `ttl_s` that is reserved for clock drift. Not in seconds: 0.1 is 10 %.",
    )
    suspect_after_s: float = seconds_field(
        _POLICY.suspect_after_s,
        0,
        60,
        "How long two nodes must hear nothing from the primary's machine before a standby takes "
        "over. For an hour after a database node has stalled, they wait twice as long as it did, "
        "if that is longer, but less than `ttl_s`. 0: always wait for `ttl_s`.",
    )
    standby_silent_s: float = seconds_field(
        _POLICY.standby_silent_s,
        0.5,
        60,
        "How long a synchronous standby may be silent before commits stop waiting for it. Writes "
        "stop for about this long when a standby dies.",
    )
    standby_lost_s: float = seconds_field(
        _POLICY.standby_lost_s,
        0,
        60,
        "Like `standby_silent_s`, but for a standby whose machine has also stopped sending "
        "heartbeats. 0: only `standby_silent_s` applies.",
    )
    stable_for_s: float = seconds_field(
        _POLICY.stable_for_s, 0, 600, "How long a standby must stream before commits wait for it."
    )
    stable_after_flap_s: float = seconds_field(
        _POLICY.stable_after_flap_s,
        0,
        3600,
        "Like `stable_for_s`, but for a standby that was removed from the sync set twice within `flap_window_s`.",
    )
    flap_window_s: float = seconds_field(_POLICY.flap_window_s, 0, 86400, "See `stable_after_flap_s`.")
    member_fresh_s: float = seconds_field(
        _POLICY.member_fresh_s, 0.5, 60, "How long a node's report counts as current."
    )
    hang_after_s: float = seconds_field(
        _POLICY.hang_after_s,
        0,
        600,
        "How long the primary may fail to accept a new connection or a small write. Then it is "
        "stopped and a standby takes over. Without a standby, the primary is restarted after five "
        "times as long. 0: never.",
    )
    handover_patience_s: float = seconds_field(
        _POLICY.handover_patience_s,
        0.2,
        60,
        "How long a crashed primary waits for its standby to take over. After that it restarts in place.",
    )
    start_patience_s: float = seconds_field(
        _POLICY.start_patience_s, 1, 86400, "How long crash recovery may take while a standby is ready to take over."
    )
    promote_patience_s: float = seconds_field(
        _POLICY.promote_patience_s,
        1,
        600,
        "How long a promotion may take. After that it is abandoned if the old primary is healthy.",
    )
    switchover_patience_s: float = seconds_field(
        _POLICY.switchover_patience_s,
        1,
        600,
        "How long a switchover may take once PostgreSQL is being stopped. After that the switchover is undone.",
    )
    settle_s: float = seconds_field(
        _POLICY.settle_s,
        0.1,
        60,
        "How long a switchover or a restart of the primary waits for open transactions. Meanwhile "
        "the proxies hold new transactions. Commits still in progress then get up to 3 s more. "
        "Between distant nodes, ten round trips are added.",
    )
    stop_patience_s: float = seconds_field(
        _POLICY.stop_patience_s,
        0.2,
        600,
        "How long a planned stop waits for logical replication and the archiver. In a switchover, "
        "it also limits how long the transfer of WAL to the new primary may stall.",
    )
    job_retry_s: float = seconds_field(
        _POLICY.job_retry_s,
        0.1,
        3600,
        "How long to wait before retrying a failed copy, rewind or start. While a standby keeps failing, "
        "its wait grows to two minutes.",
    )
    pause_grace_s: float = seconds_field(
        _POLICY.pause_grace_s,
        1,
        3600,
        "How long other nodes still respect a pause after it ends, to allow for clock differences.",
    )


class Witness(Section):
    """How the cluster uses the witness's copy of the WAL."""

    wait_in_solo: bool = Field(
        default=True,
        description="While no standby has every commit, commits wait for the witness, as long as it answers. Each "
        "then takes a round trip to the witness longer.",
    )


class Guards(Section):
    """Limits on automatic failover."""

    crashes_max: int = Field(
        default=_POLICY.crashes_max,
        ge=0,
        le=100,
        description="How many PostgreSQL crashes within `crash_window_s` cause a failover. After "
        "further crashes, PostgreSQL restarts in place: a query that crashes one primary will "
        "crash the next one too.",
    )
    crash_window_s: float = seconds_field(_POLICY.crash_window_s, 1, 86400, "See `crashes_max`.")
    disk_floor: float = seconds_field(
        _POLICY.disk_floor, 0, 0.5, "The fraction of its disk that a node must have free to be promoted; 0.02 is 2 %."
    )


class Tls(Section):
    """The cluster's own certificates, which `flightmode init` creates."""

    directory: Location = Field(
        default=TLS_DIRECTORY,
        description="On a node: ca.crt, node.crt, node.key. For an operator: ca.crt, client.crt, client.key.",
    )


class Secrets(Section):
    """Passwords and tokens, one per file, readable only by the file's owner."""

    directory: Location = Field(
        default=Path("/etc/flightmode/secrets"),
        description="Contains the files replication, rewind, monitor, app and heartbeat.",
    )


class Paths(Section):
    """Where a node writes its files."""

    run_dir: Location = Field(
        default=Path("/run/flightmode"), description="The directory of the fence's socket. A reboot empties it."
    )
    state_dir: Location = Field(
        default=Path("/var/lib/flightmode"), description="The directory of the journal and the logs."
    )


class Fence(Section):
    """The fence is a separate process that stops PostgreSQL when the agent can't."""

    cgroup: bool = Field(
        default=True, description="Run PostgreSQL in its own cgroup, so that all its processes can be killed."
    )
    nft: bool = Field(
        default=False, description="Also block PostgreSQL's port with nftables if PostgreSQL does not stop in time."
    )
    watchdog: Location | None = Field(
        default=None, description="Also reset the machine through this device, like /dev/watchdog."
    )


class Database(Section):
    """One database. Nothing is ever dropped, and an existing database keeps its owner."""

    owner: str = Field(
        default=APP, pattern=LINE, description="The role that owns the database. A new role gets a generated password."
    )
    extensions: tuple[Line, ...] = Field(default=(), description='The extensions to create in it, like ["pg_trgm"].')
    createdb: bool | None = Field(
        default=None,
        description="Whether the owner may create more databases, as `manage.py test` does. "
        "Default: the role stays as it is, and a new role may not.",
    )


class Config(Section):
    """flightmode.toml: one file for the whole cluster, the same on every node."""

    cluster: Cluster
    nodes: dict[str, NodeSettings] = Field(
        description="One table per machine: two database nodes and a witness, or three database nodes."
    )
    postgres: Postgres = Field(default_factory=Postgres)
    timing: Timing = Field(default_factory=Timing)
    guards: Guards = Field(default_factory=Guards)
    witness: Witness = Field(default_factory=Witness)
    tls: Tls = Field(default_factory=Tls)
    secrets: Secrets = Field(default_factory=Secrets)
    api: ApiSettings = Field(default_factory=ApiSettings)
    paths: Paths = Field(default_factory=Paths)
    fence: Fence = Field(default_factory=Fence)
    backup: Backup = Field(default_factory=Backup)
    proxy: Proxy = Field(default_factory=Proxy)
    provision: Provision = Field(default_factory=Provision)
    databases: dict[Line, Database] = Field(
        default={},
        description="Your databases, by name. `flightmode provision` creates what is missing, and "
        "never drops anything.",
    )
    entry: Entry = Field(default_factory=Entry)
    app: Application = Field(default_factory=Application)
    uploads: Uploads = Field(default_factory=Uploads)
    cache: CacheTable = Field(default_factory=CacheTable)
    jobs: dict[str, JobSettings] = Field(
        default={}, description="Commands that run on a schedule, once for the whole cluster. They need [app]."
    )
    status_page: StatusPage = Field(default_factory=StatusPage)
    drills: DrillSettings = Field(default_factory=DrillSettings)
    people: dict[str, Person] = Field(
        default={},
        description="The people who get alerts, in the order in which they are called. `flightmode "
        "people add` writes these tables.",
    )
    alerts: Alerts = Field(default_factory=Alerts)
    uptime: Uptime = Field(default_factory=Uptime)
    websites: dict[str, Website] = Field(
        default={},
        description="Your own websites. If one fails for half a minute, you get an alarm. "
        "`flightmode preflight` also checks that its certificate and domain last.",
    )
    dependencies: dict[str, Dependency] = Field(
        default={},
        description="Other people's services that your business needs. `flightmode preflight` "
        "checks them, and the daily summary lists their failures. They raise no alarm: put your "
        "own site into [websites].",
    )
