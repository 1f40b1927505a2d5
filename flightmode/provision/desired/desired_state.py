"""The desired state of a host.  Pure: texts in, texts out."""

import os.path
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING

from flightmode.alerts.secret_names import HEARTBEAT_SECRET
from flightmode.backups.pgbackrest.settings import PASSPHRASE, PROGRAM, RENEWALS
from flightmode.config import Config, locations_of
from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.config.derived.derive_entry_site import entry_machines
from flightmode.config.derived.derived_values import bootstrap_node_name
from flightmode.config.derived.detect_shared_proxy_user import list_nodes_with_proxy, shares_postgres_user
from flightmode.config.rules.database_owner_rules import OWNER_SECRET
from flightmode.model.app.app_paths import STAGING as STAGING_SITE
from flightmode.model.cluster.member import NodeKind
from flightmode.model.cluster.signing_keys import ORDER_KEY
from flightmode.model.hosts.config_referenced_file import NamedFile
from flightmode.model.hosts.machine_login import LOGINS_FILE
from flightmode.model.node_users import PROXY_USER
from flightmode.model.web import entry_controller_settings, scheduler
from flightmode.model.web.entry_controller_settings import HAPROXY
from flightmode.model.web.floating_address import OWN_HOOK, SECRET
from flightmode.model.web.staging_site import StagingSite
from flightmode.pki.ci_certificate_allowlist import CI_CERTIFICATES
from flightmode.pki.password_change_log import CHANGES
from flightmode.pki.passwords import API_TOKEN, BOTH
from flightmode.pki.private_files import APPS, BROWSER_CERTIFICATES, CLIENTS
from flightmode.pki.revoked_serials import REVOKED
from flightmode.postgres.system.environment import ENVIRONMENT
from flightmode.postgres.system.password_files import OWN
from flightmode.provision.credentials.distribute_node_secrets import OF_THE_ENTRY, list_withheld_secrets
from flightmode.provision.desired.etcd_unit import etcd_unit, render_etcd_peers_drop_in
from flightmode.provision.desired.kept_memory import SYSTEM_SLICE_DROP_IN
from flightmode.provision.desired.logrotate import render_logrotate_config
from flightmode.provision.desired.nftables import render_node_firewall
from flightmode.provision.desired.systemd_units import (
    RETIRED,
    agent_unit,
    fence_unit,
    firewall_unit,
    node_proxy_unit,
    proxy_socket_unit,
    proxy_unit,
    render_pooler_unit,
    stand_in_unit,
    steward_unit,
)

if TYPE_CHECKING:
    from flightmode.pki.revocation import IssuedCertificates

OWN_USER = "flightmode"
"""Runs etcd, the witness' agent and the proxy: a system user that owns nothing else."""
ETCD = "flightmode-etcd.service"
"""A unit of type `notify`: a blocking restart returns when etcd answers again."""
FENCE = "flightmode-fence.service"
AGENT = "flightmode-agent.service"
STEWARD = "flightmode-steward.service"
STAND_IN = "flightmode-agent-stand-in.service"
"""Runs only while the agent restarts."""
WAL_SENDER = "flightmode-wal-sender.service"
WAL_STORE = "flightmode-wal-store.service"
WAL_UNITS = (WAL_SENDER, WAL_STORE)
OPTIONAL_UNITS = (*WAL_UNITS, scheduler.UNIT)
"""No command waits for these, because the cluster and the site work without them."""
FIREWALL = "flightmode-firewall.service"
PROXY = "flightmode-proxy.service"
PROXY_SOCKET = "flightmode-proxy.socket"
ETC = "/etc/flightmode"
SERVER_ENV = f"{ETC}/secrets/{ENVIRONMENT}"
TOML = f"{ETC}/flightmode.toml"
APP_EDITED = f"{ETC}/app-edited"
"""An empty file.  Its time is that of the last edit of [app] that restarts the steward and the proxy, but no agent."""
AUTHORITY = f"{ETC}/tls/ca.crt"
STATE = "/var/lib/flightmode"
KEPT_COMMANDS = f"{STATE}-commands"
"""The output of a restore that was typed on the operator's machine, until somebody has seen it."""
AGENT_S = f"{STATE}/agent.lock"
"""Owned by the agent's user, and closed to all other users (`daemon/agent_process/agent_lock.py`)."""
UNITS = "/etc/systemd/system"
KERNEL = "/etc/sysctl.d/60-flightmode.conf"
CONGESTION = "net.ipv4.tcp_congestion_control"
LOGROTATE = "/etc/logrotate.d/flightmode"
LOGROTATE_TIMES = f"{UNITS}/logrotate.timer.d/flightmode.conf"
ETCD_DROP_INS = f"{UNITS}/{ETCD}.d"
KEPT_MEMORY = f"{UNITS}/system.slice.d/10-flightmode.conf"
"""Its name sorts early, so that a setting of the machine's owner wins."""


class HostRole(StrEnum):
    DATABASE = "database"
    WITNESS = "witness"
    APP = "app"


@dataclass(frozen=True, slots=True)
class Ownership:
    """The owner and mode of a file or directory."""

    mode: int
    owner: str
    """`user:group`."""


@dataclass(frozen=True, slots=True)
class DesiredFile:
    """The desired state of a file."""

    path: str
    content: bytes
    owned: Ownership
    restarts: tuple[str, ...] = ()
    """The units that read it only when they start."""
    judge: str = ""
    """A shell command that reads the content from standard input, and fails if it is invalid."""
    together: str = ""
    """Files with the same group name only work together, so they are put in place at once."""
    equivalent_digest: str = ""
    """The digest of the host's file, if this one need not restart all its units."""
    stamp: str = ""
    """With `equivalent_digest`: a file that gets the time of the change, for the units that must restart."""

    @property
    def keeps_time(self) -> bool:
        """Whether it takes the time of the file that it replaces, so that only its `stamp` causes restarts."""
        return bool(self.equivalent_digest)


@dataclass(frozen=True, slots=True)
class DesiredHost:
    """The desired state of one host."""

    name: str
    host: str
    role: HostRole
    packages: tuple[str, ...]
    masked: tuple[str, ...]
    """The packages' units that must never start, because our units run these programs (R44)."""
    directories: Mapping[str, Ownership]
    files: tuple[DesiredFile, ...]
    units: tuple[str, ...]
    """The units to enable and run, in start order. A socket unit may have to wait: it can't listen
    while a proxy that predates it holds the port, and it listens once that proxy exits."""
    ports: tuple[int, ...]
    """The ports that our services will listen on. No other program may use them."""
    kernel: Mapping[str, str] = field(default_factory=dict)
    """Kernel settings, named as in sysctl(8)."""
    data_dir: str = ""
    """PostgreSQL's data directory; empty on a host without PostgreSQL."""
    postgres_user: str = ""
    socket_dir: str = ""
    library_bin_dir: str = ""
    """The programs of the PostgreSQL that gets the proxy's library; empty on a host that needs none."""
    bootstraps: bool = False
    """Whether this is the one host that creates a new cluster."""
    unwanted: tuple[str, ...] = ()
    """Files that must not exist.  Older releases put them there, and into the bundle."""
    staging_user: str = ""
    """The system user of a staging copy; empty on a host without PostgreSQL."""
    entry_ports: Mapping[int, str] = field(default_factory=dict)
    """The ports that an entry brings to this host, each with the only unit that may hold it."""
    closed_port: int = 0
    """The application's port, if the entry's rules close it to other machines."""
    cache_ports: Mapping[int, str] = field(default_factory=dict)
    """The cache's ports on this host, each with its unit.  Empty without any part of the cache."""
    app_files: tuple[DesiredFile, ...] = ()
    """The application's environment and units.  `parts/app/deploy/provision/plan.py` says when they may change."""
    proxy_user: str = OWN_USER
    proxy_writes: str = ""
    """A directory that the proxy needs, and that its sandbox closes unless its unit opens it."""
    named: tuple[NamedFile, ...] = ()
    """The user's files that it reads.  `referenced_files_plan.py` adds them to `files`."""
    wal_dir: str = ""
    """The directory of a witness's copy of the WAL."""
    issued: IssuedCertificates | None = None
    """The certificates that the directory has issued for this node.  None: any may be on the host."""
    conflicts: tuple[str, ...] = ()
    """Contradictions among the operator's files for this host.  They prevent a plan, but not an uninstall."""

    @property
    def has_entry(self) -> bool:
        return HAPROXY in self.units

    @property
    def has_staging_site(self) -> bool:
        return STAGING_SITE.directory in self.directories

    @property
    def has_proxy(self) -> bool:
        return PROXY in self.units


@dataclass(frozen=True, slots=True)
class HostBundle:
    """What `flightmode init` made for one host: paths below /etc/flightmode, and their content."""

    files: Mapping[str, bytes]
    retired: bytes | None = None
    """Certificates that etcd refuses; None: there is no such list."""
    entry: Mapping[str, bytes] = field(default_factory=dict)
    """The files of its web entry, by their path in the entry's directory."""
    cache: Mapping[str, bytes] = field(default_factory=dict)
    """The cache's TLS files by path, and its passwords by account."""
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The application's variables.  Only its machines have them."""
    named: tuple[NamedFile, ...] = ()
    staging: StagingSite | None = None
    """What its web entry must know of the staging site."""
    revoked: tuple[int, ...] = ()
    """The serial numbers that its web entry refuses."""
    runner_token: str = field(default="", repr=False)
    """Only an application's machine that is no node has one."""
    parts: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    """The certificates of a database node's PostgreSQL and proxy (`pki/postgres_and_proxy_certificates.py`)."""
    withheld: tuple[str, ...] = ()
    """The names that a node must not have in secrets/, whatever its kind."""
    conflicts: tuple[str, ...] = ()
    """See `DesiredHost.conflicts`."""
    issued: IssuedCertificates | None = None


def build_base_host(config: Config, name: str, bundle: HostBundle) -> DesiredHost:
    """The desired state of this node or application host, before `desired_with_parts.py` adds to it."""
    return (_build_app_host if name in config.provision.apps else _build_node_host)(config, name, bundle)


def _kernel_settings(config: Config, *, database: bool) -> dict[str, str]:
    """Kernel settings. Dirty pages are written early, because every fsync waits for them, including etcd's.

    Source: the kernel's "sysctl/vm".
    """
    if not config.provision.tune_kernel:
        return {}
    # A vanished client with unacknowledged data holds its locks for 50 s instead of 15 minutes.
    # Commits wait behind each finished WAL segment, and CUBIC slows down with every lost packet.
    tcp = {"net.ipv4.tcp_retries2": "7", CONGESTION: "bbr"} if database else {}
    return {**tcp, "vm.dirty_background_bytes": str(64 << 20), "vm.dirty_bytes": str(256 << 20)}


def _build_node_host(config: Config, name: str, bundle: HostBundle) -> DesiredHost:
    me = config.nodes[name]
    database = me.kind is NodeKind.DATABASE
    user = config.postgres.user if database else OWN_USER
    units = _node_units(config, name, user, bundle)
    readers = tuple(each for each in (AGENT, STEWARD, PROXY) if each in units)
    brought = _bundle_files(bundle, Ownership(0o600, f"{user}:{user}"), readers)
    unwanted = tuple(f"{ETC}/secrets/{each}" for each in (*list_withheld_secrets(me.kind), *bundle.withheld))
    rules = render_node_firewall(config, name).encode()
    files = [
        *_revocation_list_file(bundle),
        *unit_files({**units, STAND_IN: stand_in_unit(config, name, user)}),
        DesiredFile(f"{ETCD_DROP_INS}/neighbours.conf", render_etcd_peers_drop_in(config).encode(), PUBLIC),
        DesiredFile(KEPT_MEMORY, SYSTEM_SLICE_DROP_IN.encode(), PUBLIC),
        DesiredFile(f"{ETC}/firewall.nft", rules, PUBLIC, (FIREWALL,), judge="nft -c -f -"),
        *(file for file in brought if file.path not in unwanted),
        *_copies_for_etcd(bundle),
    ]
    kernel = _kernel_settings(config, database=database)
    if kernel:
        files.append(_build_sysctl_file(kernel))
    ports = [me.etcd_client_port, me.etcd_peer_port, me.api_port, me.heartbeat_port]
    packages = ["etcd-server", "nftables", "python3", "ca-certificates"]
    masked = ["etcd.service", "postgresql.service"] if database else ["etcd.service"]
    directories = _node_directories(user)
    if database:
        files.append(DesiredFile(LOGROTATE, render_logrotate_config(config, name).encode(), PUBLIC))
        files.append(DesiredFile(LOGROTATE_TIMES, _HOURLY.encode(), PUBLIC))
        directories[os.path.dirname(LOGROTATE_TIMES)] = ROOT_OWNED
        packages += [f"postgresql-{config.cluster.postgres_major}", "logrotate"]
        packages += [] if config.backup.kind is None else [PROGRAM]
        ports.append(me.postgres_port)
        # Manage only Debian's data location; a directory elsewhere is left to its owner.
        above = locations_of(config, name).data_dir.parent
        if above.is_relative_to("/var/lib/postgresql"):
            directories[str(above)] = Ownership(0o755, f"{user}:{user}")
    return DesiredHost(
        name,
        me.host,
        HostRole.DATABASE if database else HostRole.WITNESS,
        tuple(packages),
        tuple(masked),
        directories,
        tuple(files),
        tuple(units),
        tuple(ports),
        kernel,
        str(locations_of(config, name).data_dir) if database else "",
        user if database else "",
        str(locations_of(config, name).socket_dir) if database else "",
        bootstraps=name == bootstrap_node_name(config),
        unwanted=unwanted,
        conflicts=bundle.conflicts,
        issued=bundle.issued,
        proxy_user=PROXY_USER if _has_separate_proxy_user(config, name) else user,
        staging_user=config.postgres.staging_user if database else "",
    )


def _build_sysctl_file(kernel: Mapping[str, object]) -> DesiredFile:
    lines = "".join(f"{key} = {value}\n" for key, value in kernel.items())
    text = f"# Made by `flightmode provision`.\n{lines}".encode()
    return DesiredFile(KERNEL, text, PUBLIC)


def _node_directories(user: str) -> dict[str, Ownership]:
    return {
        ETC: ROOT_OWNED,
        f"{ETC}/tls": Ownership(0o700, f"{user}:{user}"),
        f"{ETC}/secrets": Ownership(0o700, f"{user}:{user}"),
        f"{ETC}/etcd-tls": Ownership(0o700, f"{OWN_USER}:{OWN_USER}"),
        STATE: Ownership(0o755, f"{user}:{user}"),
        f"{STATE}-etcd": Ownership(0o700, f"{OWN_USER}:{OWN_USER}"),
        ETCD_DROP_INS: ROOT_OWNED,
        os.path.dirname(KEPT_MEMORY): ROOT_OWNED,
    }


def _has_separate_proxy_user(config: Config, name: str) -> bool:
    return name in list_nodes_with_proxy(config) and not shares_postgres_user(config, name)


def _node_units(config: Config, name: str, user: str, bundle: HostBundle) -> dict[str, str]:
    database = config.nodes[name].kind is NodeKind.DATABASE
    fence = {FENCE: fence_unit(config, name)} if database else {}
    has_application = name in (*entry_machines(config), *app_machines(config))
    render = render_pooler_unit if _has_separate_proxy_user(config, name) else node_proxy_unit
    return {
        FIREWALL: firewall_unit(),
        ETCD: etcd_unit(config, name, OWN_USER, retired=bundle.retired is not None),
        **fence,
        AGENT: agent_unit(config, name, user, fenced=database),
        STEWARD: steward_unit(config, name, user),
        **(_proxy_units(config, render(config, name)) if has_application else {}),
    }


def _proxy_units(config: Config, service: str) -> dict[str, str]:
    """The socket unit starts first: a proxy that is already running listens on the port itself."""
    socket = proxy_socket_unit(config)
    return {**({} if socket is None else {PROXY_SOCKET: socket}), PROXY: service}


def _build_app_host(config: Config, name: str, bundle: HostBundle) -> DesiredHost:
    own = Ownership(0o600, f"{OWN_USER}:{OWN_USER}")
    units = _proxy_units(config, proxy_unit(config, OWN_USER))
    files = [*unit_files(units), *_bundle_files(bundle, own, (PROXY,))]
    directories = {
        ETC: ROOT_OWNED,
        f"{ETC}/tls": Ownership(0o700, f"{OWN_USER}:{OWN_USER}"),
        f"{ETC}/secrets": Ownership(0o700, f"{OWN_USER}:{OWN_USER}"),
    }
    return DesiredHost(
        name,
        config.provision.apps[name].host,
        HostRole.APP,
        ("python3", "ca-certificates"),
        (),
        directories,
        tuple(files),
        tuple(units),
        (config.proxy.port,),
    )


def choose_ownership(path: str, own: Ownership) -> Ownership:
    """The hook is a program, which its user may run and not change."""
    return Ownership(0o750, f"root:{own.owner.partition(':')[2]}") if path == OWN_HOOK else own


def list_unwanted_files(host: DesiredHost) -> tuple[str, ...]:
    """The optional files that this host must not have."""
    optional = (entry_controller_settings.PAGE, entry_controller_settings.CERTIFICATE, OWN_HOOK, SECRET)
    paths = [f"{entry_controller_settings.DIRECTORY}/{name}" for name in optional if host.has_entry]
    paths += [f"{ETC}/secrets/{name}" for name in (*OF_THE_ENTRY, API_TOKEN, HEARTBEAT_SECRET)]
    paths += [f"{ETC}/{OWN_HOOK}", f"{ETC}/{LOGINS_FILE}"]
    kept = {file.path for file in host.files}
    return tuple(path for path in paths if path not in kept)


ROOT_OWNED = Ownership(0o755, "root:root")
PUBLIC = Ownership(0o644, "root:root")
_HOURLY = """# Made by `flightmode provision`: in a day Postgres' log may fill the disk.
[Timer]
OnCalendar=hourly
AccuracySec=1min
"""


def unit_files(units: Mapping[str, str]) -> list[DesiredFile]:
    """A changed unit file restarts its unit, with these exceptions.

    Restarting the fence would stop PostgreSQL. The firewall gains nothing from a restart. A socket
    with a new address comes with new proxy settings, and those restart the proxy. Restarting
    HAProxy would refuse customers.
    """
    never = (FENCE, FIREWALL, PROXY_SOCKET, STAND_IN, HAPROXY)
    return [
        DesiredFile(f"{UNITS}/{name}", text.encode(), PUBLIC, () if name in never else (name,))
        for name, text in units.items()
    ]


_READ_ANEW = frozenset(
    (
        OWN_HOOK,
        LOGINS_FILE,
        f"tls/{BROWSER_CERTIFICATES}",
        *(f"secrets/{name}" for name in (*OWN.values(), SECRET, CHANGES, ORDER_KEY, REVOKED, CI_CERTIFICATES)),
    )
)
"""Changes to these files take effect without a restart."""


def _bundle_files(bundle: HostBundle, own: Ownership, restarts: tuple[str, ...]) -> list[DesiredFile]:
    """The bundle's files. TLS files change together: a key without its certificate makes the host
    unreachable.

    flightmode.toml names programs that root runs, so the user who reads it MUST NOT write it.
    """
    read = Ownership(0o640, f"root:{own.owner.partition(':')[2]}")
    return [
        DesiredFile(
            f"{ETC}/{path}",
            content,
            read if f"{ETC}/{path}" == TOML or path == LOGINS_FILE else choose_ownership(path, own),
            _units_to_restart_for(path, restarts),
            together="tls" if _is_tls_path(path) else "",
        )
        for path, content in bundle.files.items()
    ]


def _units_to_restart_for(path: str, units: tuple[str, ...]) -> tuple[str, ...]:
    """Return the units that must restart for this file of a bundle."""
    if path.startswith(f"secrets/{OWNER_SECRET}") or path.endswith(BOTH):
        return tuple(each for each in units if each == PROXY)
    if path in (f"secrets/{PASSPHRASE}", f"secrets/{RENEWALS}"):
        return tuple(each for each in units if each != PROXY)
    return () if path in _READ_ANEW else units


def _copies_for_etcd(bundle: HostBundle) -> list[DesiredFile]:
    """etcd gets its own copies: it runs as its own user, and only a key's owner can read the key.

    etcd MUST NOT trust the applications' CA: any client that can write to etcd decides who leads.
    """
    own = Ownership(0o600, f"{OWN_USER}:{OWN_USER}")
    return [
        DesiredFile(f"{ETC}/etcd-{path}", content, own, (ETCD,), together="etcd-tls")
        for path, content in bundle.files.items()
        if _is_tls_path(path) and path not in (f"tls/{APPS}", f"tls/{CLIENTS}", f"tls/{BROWSER_CERTIFICATES}")
    ]


def _revocation_list_file(bundle: HostBundle) -> list[DesiredFile]:
    """etcd rereads it at each handshake, and refuses everybody without it.  So it must come before etcd's unit."""
    own = Ownership(0o600, f"{OWN_USER}:{OWN_USER}")
    return [] if bundle.retired is None else [DesiredFile(str(RETIRED), bundle.retired, own)]


def _is_tls_path(path: str) -> bool:
    return path.startswith("tls/")
