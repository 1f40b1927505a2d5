"""Whether Flightmode can run on a host, before anything is changed.  Pure."""

import os.path
from collections.abc import Iterator, Mapping
from ipaddress import ip_address

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import list_own_proxies
from flightmode.config.derived.detect_shared_proxy_user import describe_shared_user
from flightmode.model.web import nginx_paths
from flightmode.provision.adopt.adopt_obstacles import find_cluster_to_adopt, move_data_aside_command
from flightmode.provision.checks.clock_check import CLOCK_OFF_S
from flightmode.provision.checks.forbidden_config_edits import find_forbidden_edits
from flightmode.provision.desired.desired_state import PROXY, PROXY_SOCKET, WAL_STORE, DesiredHost, HostRole
from flightmode.provision.facts.host_facts import DebianCluster, HostFacts, ParentDirState
from flightmode.provision.network import ufw_and_firewalld
from flightmode.provision.packages.block_automatic_restarts import MAIN_APT
from flightmode.provision.packages.supported_distros import NAMED, find_distro_release
from flightmode.shell_template import sh

MACHINES = ("x86_64", "aarch64")
FREE_MB = 2048
ROOM_MB = 256
"""The free space that a further release needs, on a machine that already has one."""
POSTGRESQL = "postgresql.service"
_REBOOTS = (
    f"has Automatic-Reboot turned on in {MAIN_APT}, so all machines could reboot in the same "
    "hour: remove that line. `flightmode upgrade --system` reboots one machine at a time"
)
_NO_LANDLOCK = (
    "has no Landlock, which keeps a restored server from the node's secrets: boot the kernel of "
    "Debian or Ubuntu, with `landlock` in /sys/kernel/security/lsm, or use a full virtual machine"
)


def list_host_problems(config: Config, wanted: DesiredHost, facts: HostFacts, now_s: float) -> tuple[str, ...]:
    """List the host's problems, each with its remedy.

    Each sentence continues after the host's name.
    """
    problems = []
    if find_distro_release(facts.distribution, facts.version) is None:
        problems.append(f"runs {facts.distribution} {facts.version}; Flightmode supports {NAMED}")
    if facts.machine not in MACHINES:
        problems.append(f"has the architecture {facts.machine}, which Flightmode does not support")
    problems += _require_ubuntu_universe(wanted, facts)
    problems += [_REBOOTS] if facts.reboots_by_itself else []
    problems += ufw_and_firewalld.list_firewall_problems(wanted, facts.front)
    problems += [facts.trial.problem] if facts.trial.problem else []
    problems += find_forbidden_edits(config, wanted, facts)
    problems += _require_writable_parent(wanted, facts)
    problems += _require_landlock(wanted, facts)
    if wanted.role is not HostRole.APP and not facts.forwards:
        problems.append(
            "has an sshd that forbids port forwarding (AllowTcpForwarding, DisableForwarding in "
            "sshd_config): Flightmode reaches etcd through ssh. Allow forwarding for your login"
        )
    # A host that already serves needs less, so that it doesn't block a run that helps the others.
    needed_mb = FREE_MB if not facts.release else ROOM_MB
    if facts.free_mb < needed_mb:
        problems.append(
            f"has {facts.free_mb} MB free in {facts.free_in}; {needed_mb} MB are needed: delete "
            "something there, or use a larger disk"
        )
    if is_disk_too_slow(config, wanted, facts):
        limit = config.provision.fsync_max_ms
        problems.append(
            f"takes {facts.fsync_ms:.1f} ms to fsync 8 kB; the limit is {limit:g} ms "
            "(provision.fsync_max_ms). That is the best of several measurements. Each commit waits that "
            "long: use a faster disk, or raise the limit"
        )
    if abs(facts.clock_s - now_s) > CLOCK_OFF_S:
        off = facts.clock_s - now_s
        problems.append(
            f"has a clock that is off by {off:+.1f} s, so certificate checks may fail: run "
            "`timedatectl set-ntp true` there"
        )
    problems += _list_port_conflicts(config, wanted, facts)
    problems += _list_entry_port_conflicts(config, wanted, facts)
    problems += _list_what_entry_breaks(config, wanted, facts)
    if facts.changes_over:
        problems.append("is switching to Flightmode right now: try again in two minutes")
    problems += [_describe_foreign_postgres(each, wanted) for each in _list_conflicting_clusters(wanted, facts)]
    return tuple(problems)


def is_disk_too_slow(config: Config, wanted: DesiredHost, facts: HostFacts) -> bool:
    """Whether the host is refused for its fsync time.  Only a new node can be."""
    is_new_node = wanted.role is not HostRole.APP and not facts.release
    return is_new_node and facts.fsync_ms > config.provision.fsync_max_ms


def _list_port_conflicts(config: Config, wanted: DesiredHost, facts: HostFacts) -> Iterator[str]:
    """Report the other programs on our ports."""
    ours = {"etcd", "postgres", "flightmode", "python", "python3"}
    if facts.is_unit_active(PROXY_SOCKET):
        ours.add("systemd")
    adopts = find_cluster_to_adopt(wanted, facts) is not None
    # `witness_wal_units.py` only warns of a program on the store's port.
    spared = config.nodes[wanted.name].wal_port if WAL_STORE in wanted.units else None
    for port, name in facts.listeners.items():
        if not (port == spared or _is_our_listener(facts, name, ours) or (adopts and name == "postgres")):
            yield (
                f"has another program, {name}, listening on port {port}: stop it, or choose "
                "another port in flightmode.toml"
            )


def _list_entry_port_conflicts(config: Config, wanted: DesiredHost, facts: HostFacts) -> list[str]:
    """Report the programs on the entry's ports.  Flightmode stops none of them.

    The unit decides, not the name: the user may run an HAProxy or a Python program too.
    """
    entry, problems = config.entry, []
    keys = {entry.http_port: "http_port", entry.https_port: "https_port"}
    for each in facts.entry.holders:
        unit = wanted.entry_ports[each.port]
        is_socket_unit = unit == PROXY and each.program == "systemd" and facts.is_unit_active(PROXY_SOCKET)
        if each.unit == unit or is_socket_unit:
            continue
        key = "proxy.port" if unit == PROXY else f"entry.{keys.get(each.port, 'peer_port')}"
        who = f"{each.program} ({each.unit})" if each.unit else each.program
        problems.append(
            f"has another program, {who}, listening on port {each.port}: stop it or move it to "
            f"another port, or change {key} in flightmode.toml"
        )
    return problems


def _list_what_entry_breaks(config: Config, wanted: DesiredHost, facts: HostFacts) -> Iterator[str]:
    """Report what works today, and would stop with the entry's nginx or its rules."""
    if facts.entry.has_foreign_nginx and nginx_paths.PACKAGE not in facts.packages:
        yield (
            "has an nginx that is not from the package nginx. The web entry needs that package, "
            f"which takes {nginx_paths.DEBIAN_UNIT} and {nginx_paths.PROGRAM}: give yours other names, or "
            "change to the package"
        )
    own = list_own_proxies(config)
    if cut := [e for e in facts.entry.callers if not any(ip_address(e) in net for net in own)]:
        yield (
            f"gets requests from {', '.join(cut[:3])} on port {wanted.closed_port}, which the web "
            "entry closes to other machines. Add your load balancer or monitor to "
            "entry.trusted_proxies. If they are strangers, let the application listen on 127.0.0.1"
        )


def _require_landlock(wanted: DesiredHost, facts: HostFacts) -> Iterator[str]:
    """A node that has Flightmode is never refused.  `preflight` reports it."""
    if facts.lacks_landlock and wanted.role is HostRole.DATABASE and not facts.release:
        yield _NO_LANDLOCK


def _require_ubuntu_universe(wanted: DesiredHost, facts: HostFacts) -> Iterator[str]:
    if facts.lacks_universe and not facts.packages.issuperset(wanted.packages):
        yield (
            "has an apt without Ubuntu's component universe, from which Flightmode installs "
            "packages: run `sudo add-apt-repository universe` there"
        )


def _require_writable_parent(wanted: DesiredHost, facts: HostFacts) -> Iterator[str]:
    """Report a parent directory that PostgreSQL can't write,
    because clones are made beside the data."""
    above, user = os.path.dirname(wanted.data_dir), wanted.postgres_user
    closed = facts.above_data is ParentDirState.CLOSED
    if facts.above_data is ParentDirState.ROOT_S:
        # Data that are there already stay where they are.
        closed = find_cluster_to_adopt(wanted, facts) is None
    if has_custom_data_dir(wanted) and closed and facts.serves is None:
        yield (
            f"has other files in {above}, and {user} can't write there: give postgres.data_dir a "
            f"directory of its own, like {above}/flightmode/postgres"
        )


def _describe_foreign_postgres(cluster: DebianCluster, wanted: DesiredHost) -> str:
    told = (
        f"runs another PostgreSQL, {cluster.unit_name} "
        f"({cluster.data_dir or 'data unknown'}), which Debian could no longer start afterwards"
    )
    if cluster.data_dir == wanted.data_dir:
        return f"{told}. If nobody needs it, move it away: `{move_data_aside_command(cluster, wanted.data_dir)}`"
    drop = sh(t"pg_dropcluster --stop {cluster.major} {cluster.name}")
    return f"{told}: adopt it, or move it elsewhere (`{drop}` deletes it)"


def _list_conflicting_clusters(wanted: DesiredHost, facts: HostFacts) -> list[DebianCluster]:
    """Return the running Debian clusters that masking would stop, now or at the next boot."""
    masks = POSTGRESQL in wanted.masked and POSTGRESQL in list_units_to_mask(wanted, facts)
    adopted = find_cluster_to_adopt(wanted, facts)
    return [each for each in facts.clusters if masks and each.active and each != adopted]


def _is_our_listener(facts: HostFacts, name: str, ours: set[str]) -> bool:
    """Whether a listener is ours: a known program counts only once our units are enabled there."""
    return name in ours and any(unit.enabled == "enabled" for unit in facts.units.values())


def refuse_shared_proxy(config: Config, looked: Mapping[str, HostFacts]) -> list[str]:
    """Refuse a proxy with the agent's rights in a new cluster.  A running one may get new nodes."""
    is_new = all(name in looked and not looked[name].release for name in config.nodes)
    problem = describe_shared_user(config)
    return [problem] if is_new and problem else []


def list_units_to_mask(wanted: DesiredHost, facts: HostFacts) -> list[str]:
    units = facts.units
    return [n for n in wanted.masked if n not in units or units[n].enabled != "masked"]


def has_custom_data_dir(wanted: DesiredHost) -> bool:
    """Whether the data directory lies outside the directories that we manage."""
    return wanted.data_dir != "" and os.path.dirname(wanted.data_dir) not in wanted.directories
