"""Derives the values that other packages need from the settings."""

from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

from flightmode.config.schema import Config
from flightmode.model.app.cache import CacheNode, CacheTopology
from flightmode.model.app.jobs import ScheduledJob
from flightmode.model.cluster.member import ClusterNode, NodeKind
from flightmode.model.cluster.policy import Policy
from flightmode.model.hosts.api_and_ssh_address import NodeContact, bracket_ipv6, canonical_host
from flightmode.model.hosts.machine_login import LOGIN_KEYS, MachineLogin, choose_login
from flightmode.model.postgres.extension_catalog import add_preload_libraries
from flightmode.model.postgres_tuning import add_tuned_settings

_PLACE = "{node}"


@dataclass(frozen=True, slots=True)
class NodePaths:
    """The paths of one node."""

    data_dir: Path
    socket_dir: Path
    tls_dir: Path
    secrets_dir: Path
    run_dir: Path
    state_dir: Path

    @property
    def heartbeat_key_file(self) -> Path:
        """The file with the key that signs heartbeats."""
        return self.secrets_dir / "heartbeat"

    @property
    def fence_socket(self) -> Path:
        """Where the fence listens for the agent."""
        return self.run_dir / "fence.sock"

    @property
    def wal_order_file(self) -> Path:
        """Where a leader's agent tells its sender to copy the WAL to the witness."""
        return self.run_dir / "wal-order.json"

    @property
    def wal_report_file(self) -> Path:
        """Where the sender says why it can't."""
        return self.run_dir / "wal-report.json"

    @property
    def witness_wal_dir(self) -> Path:
        """The directory of a witness's copy of the WAL."""
        return self.state_dir / "wal"

    @property
    def carried_wal_dir(self) -> Path:
        """Where `provision --from-backup` puts the stores of the old witness.  It belongs to root."""
        return self.state_dir.with_name(f"{self.state_dir.name}-carried-wal")

    @property
    def backup_dir(self) -> Path:
        """The directory of pgBackRest's locks."""
        return self.state_dir / "backup"

    @property
    def restored_dir(self) -> Path:
        """The directory of the copy that `restore` leaves for a person, next to the data directory."""
        return self.data_dir.with_name(f"{self.data_dir.name}.restored")

    @property
    def restoring_dir(self) -> Path:
        """The directory of the copy that an undo or another restore needs only while it runs."""
        return self.data_dir.with_name(f"{self.data_dir.name}.restoring")

    @property
    def staging_dir(self) -> Path:
        """The data directory of the staging copy."""
        return self.data_dir.with_name(f"{self.data_dir.name}.staging")

    @property
    def postgres_log(self) -> Path:
        """PostgreSQL's log file.  It survives a reboot."""
        return self.state_dir / "postgres.log"


def locations_of(config: Config, node: str) -> NodePaths:
    """The paths with `{node}` filled in."""

    def here(path: Path) -> Path:
        return Path(str(path).replace(_PLACE, node))

    return NodePaths(
        data_dir=here(config.postgres.data_dir),
        socket_dir=here(config.postgres.socket_dir),
        tls_dir=here(config.tls.directory),
        secrets_dir=here(config.secrets.directory),
        run_dir=here(config.paths.run_dir),
        state_dir=here(config.paths.state_dir),
    )


def describe_machines(config: Config) -> dict[str, dict[str, Any]]:
    """Return each machine's host and its own login keys, by name."""
    machines = (*config.nodes.items(), *config.provision.apps.items())
    return {name: each.model_dump(include={"host", *LOGIN_KEYS}, exclude_none=True) for name, each in machines}


def login_of(config: Config, machine: str) -> MachineLogin:
    """Return the machine's SSH login as the file has it."""
    return choose_login(describe_machines(config).get(machine, {}), dict(config.provision))


def list_ssh_ports(config: Config, names: Iterable[str]) -> dict[int, str]:
    """Return the SSH ports of these machines, each with the key that sets it."""
    machines, ports = describe_machines(config), {}
    for name in names:
        own = f"nodes.{name}" if name in config.nodes else f"provision.apps.{name}"
        table = own if "ssh_port" in machines.get(name, {}) else "provision"
        ports[login_of(config, name).port] = f"{table}.ssh_port"
    return ports


def nodes_of(config: Config) -> tuple[ClusterNode, ...]:
    """The nodes, in the order of the file."""
    return tuple(
        ClusterNode(name, each.kind, each.host, each.postgres_port, each.api_port, each.heartbeat_port)
        for name, each in config.nodes.items()
    )


def bootstrap_node_name(config: Config) -> str:
    """The database node that creates the database: as set, else the first one."""
    databases = (n for n, each in config.nodes.items() if each.kind is NodeKind.DATABASE)
    return config.cluster.bootstrap or next(databases)


def etcd_endpoints(config: Config) -> tuple[str, ...]:
    """Every etcd member's client address, `https://host:port`."""
    return tuple(f"https://{bracket_ipv6(n.host)}:{n.etcd_client_port}" for n in config.nodes.values())


def primary_lookup_urls(config: Config) -> tuple[str, ...]:
    """Return the URLs at which a proxy asks for the primary: each node's API.

    A witness comes first: it survives the loss of the primary's machine, and reports it at once.
    """
    names = sorted(config.nodes, key=lambda name: config.nodes[name].kind is not NodeKind.WITNESS)
    return tuple(api_url(config, name) for name in names)


def list_database_nodes(config: Config) -> tuple[str, ...]:
    """Return the names of all nodes but the witness."""
    return tuple(name for name, each in config.nodes.items() if each.kind is NodeKind.DATABASE)


def find_wal_witness(config: Config) -> str | None:
    """Return the witness that gets a copy of the WAL: the first one."""
    return next((name for name, each in config.nodes.items() if each.kind is NodeKind.WITNESS), None)


def api_url(config: Config, node: str) -> str:
    """Return the URL of the node's API."""
    return contacts_of(config)[node].url


def contacts_of(config: Config) -> dict[str, NodeContact]:
    """Return the host and API port of each node, by name."""
    return {name: NodeContact(each.host, each.api_port) for name, each in config.nodes.items()}


def policy_of(config: Config) -> Policy:
    """Return the settings that the failover decisions use."""
    return Policy(
        nodes=nodes_of(config),
        bootstrap=bootstrap_node_name(config),
        pg_major=config.cluster.postgres_major,
        proxies=tuple(canonical_host(app.host) for app in config.provision.apps.values()),
        backups=config.backup.kind is not None,
        people=tuple(config.people),
        wait_for_witness=config.witness.wait_in_solo and len(list_database_nodes(config)) < len(config.nodes),
        **dict(config.timing),
        **dict(config.guards),
    )


def postgres_parameters(config: Config) -> tuple[tuple[str, str], ...]:
    """The user's settings of PostgreSQL as text, with those of `postgres.extensions` and `postgres.tune`."""
    own = {name: _format_setting_value(value) for name, value in config.postgres.parameters.items()}
    found = add_preload_libraries(own, config.postgres.extensions)
    return tuple((add_tuned_settings(found) if config.postgres.tune else found).items())


def _format_setting_value(value: str | bool | float) -> str:
    return ("on" if value else "off") if isinstance(value, bool) else str(value)


@dataclass(frozen=True, slots=True)
class HbaLine:
    """A line of pg_hba.conf."""

    type: str
    database: str
    user: str
    address: str | None
    method: str


def client_hba_rules(config: Config) -> tuple[HbaLine, ...]:
    """Return the access rules for clients other than Flightmode's own roles.

    They are the user's rules, and password logins for proxies on application machines and nodes.
    """
    kind = "hostssl" if config.postgres.tls else "host"
    nodes = [node.host for node in config.nodes.values() if node.kind is NodeKind.DATABASE]
    proxies = [*(app.host for app in config.provision.apps.values()), *nodes]
    named = (HbaLine(each.type, each.database, each.user, each.address, each.method) for each in config.postgres.hba)
    return (*named, *(HbaLine(kind, "all", "all", host, "scram-sha-256") for host in proxies))


def client_hba_lines(config: Config) -> tuple[str, ...]:
    """Return the rules of `client_hba_rules` as lines of pg_hba.conf."""
    return tuple(
        " ".join(
            part
            for part in (each.type, each.database, each.user, each.address and _to_cidr(each.address), each.method)
            if part
        )
        for each in client_hba_rules(config)
    )


def _to_cidr(host: str) -> str:
    """Return an IP address in CIDR form, as pg_hba.conf needs it.  A host name is unchanged."""
    try:
        return str(ip_network(host))
    except ValueError:
        return host


def jobs_of(config: Config) -> tuple[ScheduledJob, ...]:
    """Return the jobs, in the order of flightmode.toml."""
    return tuple(ScheduledJob(name, **dict(each)) for name, each in config.jobs.items())


def cache_of(config: Config) -> CacheTopology | None:
    """Return the cache's nodes and ports, or None without a cache."""
    if config.cache.memory_mb is None:
        return None
    nodes = (
        CacheNode(name, str(ip_address(node.host)), node.kind is NodeKind.DATABASE)
        for name, node in config.nodes.items()
    )
    return CacheTopology(tuple(nodes), config.cache.server_port, config.cache.sentinel_port)
