"""Renders and parses PostgreSQL's configuration files.  Pure.

Our settings are in `flightmode.render_conf`, which postgresql.conf includes last.  Our pg_hba and pg_ident
files have their own names, so an adopted server keeps its files.  Sources: PostgreSQL manual,
chapters 20 (server configuration) and 21 (authentication).
"""

from collections.abc import Container, Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from types import MappingProxyType
from typing import Final

from flightmode.model.postgres.postgres_state import NOT_OURS
from flightmode.model.postgres.reserved_parameters import RESERVED_PARAMETERS
from flightmode.model.postgres_tuning import BUFFERS, FITTED
from flightmode.postgres import memory_settings, replication_origin_limit

CONF: Final = "flightmode.conf"
HBA: Final = "flightmode_hba.conf"
IDENT: Final = "flightmode_ident.conf"
INCLUDE: Final = f"include '{CONF}'"
RECOVERY_SIGNAL: Final = "recovery.signal"
PASSFILE: Final = "pgpass"
SIGNAL: Final = "standby.signal"
STARTED: Final = "postmaster.opts"
"""PostgreSQL writes this file at each start."""

REPLICATION: Final = "flightmode_replication"
REWIND: Final = "flightmode_rewind"
MONITOR: Final = "flightmode_monitor"
STAND_IN: Final = "flightmode_stand_in"
"""A temporary role with the rights of a table's owner (`sql/temporary_role.py`)."""
RESTORER: Final = "flightmode_restore"
"""It exists only while `undo` or `restore --table` writes."""
READERS: Final = "flightmode_readers"
"""The group of the roles with which the limits check reads (`postgres/limits/unprivileged_reader_login.py`)."""
APPLICATION: Final = "app"
IMPORT_PREFIX: Final = "flightmode_import_"
LOG_LINE_PREFIX: Final = "%m [%p] %e "
"""PostgreSQL's default, and the SQLSTATE for the record.  The user may set another."""
SUPERUSER: Final = "postgres"

SLOT_KEEP_LEAST_MB: Final = 256

OPEN: Final = "# clients are let in"
_PEER_CONNECT_S: Final = 2
_CLOSED: Final = "# only our own roles are let in"
_TAKEN: Final = "# PostgreSQL took these last:"
_LAST_OF_OURS: Final = f"host all {REPLICATION},{REWIND}"


_COMMANDS_OF_RECOVERY: Final = ("restore_command", "archive_cleanup_command", "recovery_end_command")
_LAST_WITH_FILES: Final = 14
_NO_FILE: Final = "/nonexistent/flightmode"
RECOVERY_TARGETS: Final = tuple(f"recovery_target{kind}" for kind in ("", "_lsn", "_name", "_time", "_xid"))


@dataclass(frozen=True, slots=True)
class PostgresPeer:
    """Another database node."""

    name: str
    host: str
    port: int


@dataclass(frozen=True, slots=True)
class PostgresConfig:
    """Everything that this package needs to know about its node."""

    name: str
    host: str
    port: int
    data_dir: Path
    bin_dir: Path
    socket_dir: Path
    secrets_dir: Path
    log: Path
    """The server's log file."""
    tls_dir: Path | None
    """The directory with ca.crt, node.crt and node.key.  None: TLS is off."""
    peers: tuple[PostgresPeer, ...]
    parameters: tuple[tuple[str, str], ...]
    """The user's settings, as text."""
    hba: tuple[str, ...]
    """The user's lines of pg_hba.conf."""
    user: str
    uid: int
    gid: int
    pg_major: int
    also_at: tuple[str, ...] = ()
    """Additional listen addresses and socket directories."""
    clients_ca: Path | None = None
    """The CAs for client certificates.  None: the user has named none."""
    archive_every_s: int | None = None
    """The longest time between two archived segments.  None: Flightmode takes no backups."""
    copy_mb_per_s: int = 100
    """The rate limit of a clone, which spares the source's disk and network."""
    behind_nat: bool = False
    """Whether clients' packets arrive for another address than `host`."""
    memory_mb: int | None = None
    """The machine's memory, which some defaults follow.  None: PostgreSQL's own defaults."""
    buffers_mb: int = memory_settings.LEAST_BUFFERS_MB
    """The value of `shared_buffers` if `parameters` leave it to the node."""
    limits_memory: bool = False
    """Whether each process gets a limit that follows `memory_mb`."""

    @property
    def passfile(self) -> Path:
        """The password file for connections to the peers."""
        return self.socket_dir / PASSFILE

    @property
    def full_disk_conf(self) -> Path:
        """The settings that stop writes.  Here they need no disk space, and get into no clone or backup."""
        return self.socket_dir / "full_disk.conf"

    @property
    def listens_anywhere(self) -> bool:
        """Whether PostgreSQL listens on all of the machine's addresses."""
        return self.behind_nat or "*" in self.also_at

    def find_peer(self, name: str) -> PostgresPeer:
        return next(peer for peer in self.peers if peer.name == name)


@dataclass(frozen=True, slots=True)
class ReplicationSettings:
    """The settings that change with the cluster's state: the upstream and the sync names."""

    following: str | None
    sync_names: tuple[str, ...]

    def without_sync_name(self, name: str) -> ReplicationSettings:
        return ReplicationSettings(self.following, tuple(each for each in self.sync_names if each != name))


def minimum_settings(standbys: int) -> dict[str, int]:
    """Return the minimum settings for that many standbys.  A clone takes two connections."""
    return {"max_wal_senders": 2 * standbys} if standbys else {}


_OF_STANDBYS: Final = "-cwal_sender_timeout=4s"
"""Disconnects a standby after 4 s of silence.  Each standby sets this for its own connection, so
other replication clients may be slower."""


def quote_conf_value(value: str) -> str:
    """Quote a value for postgresql.conf (manual, 20.1.2)."""
    return "'" + value.replace("\\", "\\\\").replace("'", "''") + "'"


def render_conf(
    config: PostgresConfig,
    changing: ReplicationSettings,
    slot_keep_mb: int,
    floors: Mapping[str, int] = MappingProxyType({}),
) -> str:
    """Render flightmode.conf: first the user's parameters, then ours, which override them.

    `floors` are the settings that must be raised to a standby's minimum.
    """
    settings = {"log_line_prefix": LOG_LINE_PREFIX, **memory_settings.settings_for_memory(config.memory_mb)}
    settings.update(config.parameters)
    markers = [replication_origin_limit.marker_comment(config.pg_major)]
    if settings.get(BUFFERS) == FITTED:
        settings[BUFFERS] = f"{config.buffers_mb}MB"
        markers.append(memory_settings.render_buffers_marker(config.buffers_mb))
    settings.update(_managed_settings(config, slot_keep_mb))
    settings.update({name: str(value) for name, value in floors.items()})
    settings["synchronous_standby_names"] = render_sync_names(changing.sync_names)
    following = changing.following
    settings["primary_conninfo"] = "" if following is None else peer_conninfo(config, following, options=_OF_STANDBYS)
    settings["primary_slot_name"] = "" if following is None else member_slot_name(config.name)
    lines = [f"{name} = {quote_conf_value(value)}" for name, value in settings.items()]
    head = "# Written by Flightmode at each change; edit flightmode.toml instead."
    return "\n".join([head, *markers, *lines, render_full_disk_include(config), ""])


def render_full_disk_include(config: PostgresConfig) -> str:
    return f"include_if_exists {quote_conf_value(str(config.full_disk_conf))}"


def _managed_settings(config: PostgresConfig, slot_keep_mb: int) -> dict[str, str]:
    tls = config.tls_dir
    encryption = (
        {"ssl": "off"}
        if tls is None
        else {
            "ssl": "on",
            "ssl_ca_file": _choose_client_cas(config, tls),
            "ssl_cert_file": str(tls / "node.crt"),
            "ssl_key_file": str(tls / "node.key"),
        }
    )
    user = dict(config.parameters)
    return {
        **_listen_settings(config),
        "port": str(config.port),
        "hba_file": str(config.data_dir / HBA),
        "ident_file": str(config.data_dir / IDENT),
        "cluster_name": config.name,
        "password_encryption": "scram-sha-256",
        "wal_level": "logical" if user.get("wal_level") == "logical" else "replica",
        "hot_standby": "on",
        "fsync": "on",
        "full_page_writes": "on",
        "wal_log_hints": "on",
        # Anything lower acknowledges what a standby may not have (S2).
        "synchronous_commit": "on",
        "max_wal_senders": user.get("max_wal_senders", "10"),
        "max_replication_slots": user.get("max_replication_slots", "10"),
        **replication_origin_limit.raise_origin_limit(user, config.pg_major),
        # Turning it off would erase the commit timestamps that a cluster has stored.
        "track_commit_timestamp": user.get("track_commit_timestamp", "on"),
        "wal_keep_size": user.get("wal_keep_size", "256MB"),
        "max_slot_wal_keep_size": f"{slot_keep_mb}MB",
        # 5 s, the default, now and then costs a standby those 5 s at a switchover.
        "wal_retrieve_retry_interval": "100ms",
        "wal_receiver_status_interval": "1s",
        "wal_receiver_timeout": "4s",
        # The default, for logical consumers and clones.  Our standbys set a shorter one.
        "wal_sender_timeout": "60s",
        "tcp_keepalives_idle": "2",
        "tcp_keepalives_interval": "1",
        "tcp_keepalives_count": "3",
        # After a crash the agent decides which node continues, not the postmaster.
        "restart_after_crash": "off",
        "recovery_target_timeline": "latest",
        # An earlier restore may have left a recovery target, and a standby would stop there.
        **dict.fromkeys(RECOVERY_TARGETS, ""),
        "recovery_min_apply_delay": "0",
        # Override what an adopted server has in its own postgresql.conf.
        **dict.fromkeys(_COMMANDS_OF_RECOVERY, ""),
        **_stats_temp_dir_setting(config),
        "logging_collector": "off",
        "log_destination": "stderr",
        **({} if config.archive_every_s is None else _archive_timeout_setting(config.archive_every_s)),
        **encryption,
    }


def _listen_settings(config: PostgresConfig) -> dict[str, str]:
    """Return the listen settings.

    Our socket directory is private, so others need additional ones.
    """
    sockets = [each for each in config.also_at if each.startswith("/")]
    hosts = [config.host, *(each for each in config.also_at if not each.startswith("/"))]
    return {
        "listen_addresses": "*" if config.listens_anywhere else ",".join(dict.fromkeys(hosts)),
        "unix_socket_directories": ",".join(dict.fromkeys([str(config.socket_dir), *sockets])),
        "unix_socket_permissions": "0777" if sockets else "0700",
    }


def _stats_temp_dir_setting(config: PostgresConfig) -> dict[str, str]:
    """Set stats_temp_directory on PostgreSQL 14.

    Debian's value names a directory that only Debian's start script creates.
    """
    own = "stats_temp_directory"
    if config.pg_major > _LAST_WITH_FILES or own in dict(config.parameters):
        return {}
    return {own: "pg_stat_tmp"}


def _archive_timeout_setting(every_s: int) -> dict[str, str]:
    """Set archive_timeout as a backstop, an hour at most.

    The steward ends a segment that has a change within `every_s`.  PostgreSQL would also end those
    that only hold probes.  Its own archiver is not used: a stopping server would wait for it, and
    so for the storage.
    """
    return {"archive_timeout": f"{min(60 * every_s, 3600)}s"}


def managed_setting_names(config: PostgresConfig) -> frozenset[str]:
    """Return the settings that Flightmode manages.

    A user's value for one of them is overridden.
    """
    return frozenset(_managed_settings(config, SLOT_KEEP_LEAST_MB))


def peer_conninfo(config: PostgresConfig, member: str, user: str = REPLICATION, **more: str) -> str:
    """Return the connection string for a peer.  The password comes from the password file."""
    # Imported here, because a witness does without psycopg.  A database node has loaded it at its start.
    from psycopg.conninfo import make_conninfo

    peer = config.find_peer(member)
    tls = config.tls_dir
    encryption = (
        {"sslmode": "disable"}
        if tls is None
        else {
            "sslmode": "verify-full",
            "sslrootcert": str(tls / "ca.crt"),
            # Otherwise libpq uses the files in ~/.postgresql, which are meant for something else.
            "sslcert": _NO_FILE,
            "sslcrl": _NO_FILE,
        }
    )
    return make_conninfo(
        host=peer.host,
        port=peer.port,
        user=user,
        passfile=str(config.passfile),
        application_name=member_slot_name(config.name),
        connect_timeout=_PEER_CONNECT_S,
        keepalives_idle="2",
        keepalives_interval="1",
        keepalives_count="3",
        tcp_user_timeout="5000",
        **encryption,
        **more,
    )


def render_sync_names(names: tuple[str, ...]) -> str:
    """Render synchronous_standby_names with exact names, never `*` (S2)."""
    listed = ", ".join(f'"{member_slot_name(name)}"' for name in sorted(names))
    return f"ANY 1 ({listed})" if names else ""


def parse_sync_names(text: str) -> tuple[str, ...]:
    """The members in a synchronous_standby_names that we wrote; NOT_OURS for any other text."""
    if not text.strip():
        return ()
    names = tuple(
        part.strip().strip('"').removeprefix(_OURS) for part in text.partition("(")[2].rstrip(") ").split(",")
    )
    return tuple(sorted(names)) if render_sync_names(names) == text else NOT_OURS


def parse_replication_settings(conf_text: str, config: PostgresConfig) -> ReplicationSettings:
    """Parse the upstream and the sync names from the text of flightmode.conf."""
    from psycopg.conninfo import conninfo_to_dict

    values = {
        name.strip(): value.strip().strip("'").replace("''", "'")
        for name, equals, value in (line.partition("=") for line in conf_text.splitlines())
        if equals
    }
    where = conninfo_to_dict(values.get("primary_conninfo", ""))
    address = (where.get("host"), str(where.get("port")))
    named = (peer.name for peer in config.peers if (peer.host, str(peer.port)) == address)
    following = next(named, None)
    return ReplicationSettings(following, parse_sync_names(values.get("synchronous_standby_names", "")))


def parse_conf_settings(conf_text: str) -> tuple[tuple[str, str], ...]:
    """Parse all settings from the text of flightmode.conf.

    `render_conf` overwrites ours among them anyway.
    """
    lines = (line.partition(" = ") for line in conf_text.splitlines())
    return tuple((name, _unquote_conf_value(value)) for name, equals, value in lines if equals)


def parse_user_parameters(conf_text: str, pg_major: int) -> tuple[tuple[str, str], ...]:
    """Return parameters from which `render_conf` renders the settings of this flightmode.conf again."""
    found = dict(parse_conf_settings(conf_text))
    if replication_origin_limit.marker_comment(pg_major) in conf_text.splitlines():
        found |= replication_origin_limit.restore_origin_limit(found, pg_major)
    if memory_settings.parse_buffers_marker(conf_text) is not None:
        found[BUFFERS] = FITTED
    return tuple(found.items())


def _choose_client_cas(config: PostgresConfig, tls: Path) -> str:
    """With our CA, a `cert` rule would admit each node's certificate as the role with that name."""
    has_cert_rule = any(line.endswith(" cert") for line in config.hba)
    return str(config.clients_ca or ("" if has_cert_rule else tls / "ca.crt"))


def _unquote_conf_value(value: str) -> str:
    return value[1:-1].replace("''", "'").replace("\\\\", "\\")


_OURS = "flightmode_"


def member_slot_name(member: str) -> str:
    """Return the name of a member's slot and of its replication connection.

    The prefix keeps commits from waiting for a subscription that happens to be named like a node.
    A slot without the prefix belongs to the user.
    """
    return f"{_OURS}{member}"


def member_of_slot(name: str) -> str | None:
    """Return the member that `member_slot_name` gave this name, or None if the name is not ours."""
    return name.removeprefix(_OURS) if name.startswith(_OURS) else None


def render_hba(config: PostgresConfig, *, admit: bool, taken: tuple[str, ...] | None = None) -> str:
    """Render pg_hba.conf: our rules, then the user's if clients are admitted (S8).

    `taken` are the user's rules that PostgreSQL accepted last.  They are kept as comments while the
    file has other rules, or none.
    """
    how = "host" if config.tls_dir is None else "hostssl"
    hosts = [_format_hba_address(peer.host) for peer in config.peers]
    lines = [
        OPEN if admit else _CLOSED,
        f"local all {SUPERUSER} peer map=flightmode",
        f"local all {MONITOR} peer map=flightmode",
        f"local all {STAND_IN} peer map=flightmode",
        f"local all {RESTORER} peer map=flightmode",
        f"local replication {REPLICATION} peer map=flightmode",
        f"local all +{READERS} scram-sha-256",
        *(f"{how} replication {REPLICATION} {host} scram-sha-256" for host in hosts),
        *(f"{how} all {REWIND} {host} scram-sha-256" for host in hosts),
        *(f"{how} all {MONITOR} {host} scram-sha-256" for host in hosts),
        f"{_LAST_OF_OURS},{MONITOR},{STAND_IN},{RESTORER},+{READERS} all reject",
        *(config.hba if admit else ()),
        *(() if taken is None else (_TAKEN, *(f"# {line}" for line in taken))),
    ]
    return "\n".join([*lines, ""])


def parse_accepted_hba_rules(hba_text: str) -> tuple[str, ...]:
    """Return the user's rules that PostgreSQL accepted last, from the text of pg_hba.conf."""
    lines = hba_text.splitlines()
    if _TAKEN in lines:
        return tuple(line.removeprefix("# ") for line in lines[lines.index(_TAKEN) + 1 :])
    ours = [at for at, line in enumerate(lines) if line.startswith(_LAST_OF_OURS)]
    return tuple(lines[ours[0] + 1 :]) if ours and hba_admits_clients(hba_text) else ()


def hba_admits_clients(hba_text: str) -> bool:
    """Whether a text that `hba` wrote lets clients in."""
    return not hba_text.startswith(_CLOSED)


def render_ident(config: PostgresConfig) -> str:
    """Render pg_ident.conf, which lets root and PostgreSQL's system user log in as our local
    roles."""
    users = dict.fromkeys((config.user, "root"))
    roles = (SUPERUSER, MONITOR, STAND_IN, RESTORER, REPLICATION)
    return "".join(f"flightmode {user} {role}\n" for user in users for role in roles)


def _format_hba_address(host: str) -> str:
    """Format an address for pg_hba.conf.  A host name stays as it is."""
    try:
        address = ip_address(host)
    except ValueError:
        return host
    if address.is_loopback:
        # All nodes on one machine: a connection to 127.1.2.3 comes from 127.0.0.1.
        return "127.0.0.0/8" if address.version == 4 else "::1/128"
    return f"{address}/{address.max_prefixlen}"


def append_include_line(postgresql_conf: str) -> str:
    """Return the text of postgresql.conf with our include as its last line, and only there."""
    lines = [line for line in postgresql_conf.splitlines() if line.strip() != INCLUDE]
    return "\n".join([*lines, INCLUDE, ""])


def find_managed_settings(auto_conf: str) -> tuple[str, ...]:
    """Return the settings in postgresql.auto.conf that Flightmode manages."""
    names = dict.fromkeys(map(_parse_setting_name, auto_conf.splitlines()))
    return tuple(name for name in names if name in RESERVED_PARAMETERS)


def strip_managed_settings(auto_conf: str, refused: Container[str] = ()) -> str:
    """Return postgresql.auto.conf without the `refused` settings and those that would override
    ours."""
    kept = [
        line
        for line in auto_conf.splitlines()
        if _parse_setting_name(line) not in RESERVED_PARAMETERS and _parse_setting_name(line) not in refused
    ]
    return "\n".join([*kept, ""])


def _parse_setting_name(line: str) -> str:
    return line.partition("=")[0].strip().lower()


def slot_keep_mb(total_bytes: int, free_bytes: int) -> int:
    """Return the slots' WAL limit:
    a quarter of the disk or half of its free space, at least 256 MB.

    The smaller of the two counts.  Beyond the limit, a standby loses its slot and clones again,
    which is better than a primary with a full disk (S9).
    """
    allowed = min(total_bytes // 4, free_bytes // 2)
    return max(SLOT_KEEP_LEAST_MB, allowed >> 20)
