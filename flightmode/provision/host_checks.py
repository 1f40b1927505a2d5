"""Whether Flightmode can run on a host, before anything is changed.  Pure."""

import os.path
from collections.abc import Iterator, Mapping
from ipaddress import ip_address

from flightmode.config import Config
from flightmode.config.proxy_sharing import describe_sharing
from flightmode.model import nginx
from flightmode.parts.entry.provision import nginx_part
from flightmode.parts.entry.provision.units import list_own_proxies
from flightmode.provision import host_firewall
from flightmode.provision.adopt_obstacles import away, taken_over
from flightmode.provision.automatic_updates import MAIN_APT
from flightmode.provision.clock_check import CLOCK_OFF_S
from flightmode.provision.desired import PROXY, PROXY_SOCKET, Role, Wanted
from flightmode.provision.facts import Above, DebianCluster, Facts
from flightmode.provision.forbidden_edits import impossible
from flightmode.provision.systems import NAMED, system_of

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


def reasons_against(config: Config, wanted: Wanted, facts: Facts, now_s: float) -> tuple[str, ...]:
    """List the host's problems, each with its remedy.

    Each sentence continues after the host's name.
    """
    problems = []
    if system_of(facts.distribution, facts.version) is None:
        problems.append(f"runs {facts.distribution} {facts.version}; Flightmode supports {NAMED}")
    if facts.machine not in MACHINES:
        problems.append(f"has the architecture {facts.machine}, which Flightmode does not support")
    problems += _no_universe(wanted, facts)
    problems += [_REBOOTS] if facts.reboots_by_itself else []
    problems += host_firewall.reasons_against(wanted, facts.front)
    problems += [facts.trial.problem] if facts.trial.problem else []
    problems += impossible(config, wanted, facts)
    problems += _no_home(wanted, facts)
    problems += _require_landlock(wanted, facts)
    if wanted.role is not Role.APP and not facts.forwards:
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
    slow = facts.fsync_ms > config.provision.fsync_max_ms and not facts.release
    if slow and wanted.role is not Role.APP:
        limit = config.provision.fsync_max_ms
        problems.append(
            f"takes {facts.fsync_ms:.1f} ms to fsync 8 kB; the limit is {limit:g} ms "
            "(provision.fsync_max_ms). Each commit waits that long: use a faster disk, or raise "
            "the limit"
        )
    if abs(facts.clock_s - now_s) > CLOCK_OFF_S:
        off = facts.clock_s - now_s
        problems.append(
            f"has a clock that is off by {off:+.1f} s, so certificate checks may fail: run "
            "`timedatectl set-ntp true` there"
        )
    ours = {"etcd", "postgres", "flightmode", "python", "python3"}
    if facts.runs(PROXY_SOCKET):
        ours.add("systemd")
    adopts = taken_over(wanted, facts) is not None
    for port, name in facts.listeners.items():
        if not (_is_ours(facts, name, ours) or (adopts and name == "postgres")):
            problems.append(
                f"has another program, {name}, listening on port {port}: stop it, or choose "
                "another port in flightmode.toml"
            )
    problems += _taken_from_the_entry(config, wanted, facts)
    problems += _list_harm_by_entry(config, wanted, facts)
    if facts.changes_over:
        problems.append("is switching to Flightmode right now: try again in two minutes")
    problems += [_somebody_s(each, wanted) for each in _in_the_way(wanted, facts)]
    return tuple(problems)


def _taken_from_the_entry(config: Config, wanted: Wanted, facts: Facts) -> list[str]:
    """Report the programs on the entry's ports.  Flightmode stops none of them.

    The unit decides, not the name: the user may run an HAProxy or a Python program too.
    """
    entry, problems = config.entry, []
    keys = {entry.http_port: "http_port", entry.https_port: "https_port"}
    for each in facts.entry.holders:
        unit = wanted.entry_ports[each.port]
        is_socket_unit = unit == PROXY and each.program == "systemd" and facts.runs(PROXY_SOCKET)
        if each.unit == unit or is_socket_unit:
            continue
        key = "proxy.port" if unit == PROXY else f"entry.{keys.get(each.port, 'peer_port')}"
        who = f"{each.program} ({each.unit})" if each.unit else each.program
        problems.append(
            f"has another program, {who}, listening on port {each.port}: stop it or move it to "
            f"another port, or change {key} in flightmode.toml"
        )
    return problems


def _list_harm_by_entry(config: Config, wanted: Wanted, facts: Facts) -> Iterator[str]:
    """Report what works today, and would stop with the entry's nginx or its rules."""
    if facts.entry.has_foreign_nginx and nginx_part.PACKAGE not in facts.packages:
        yield (
            "has an nginx that is not from the package nginx. The web entry needs that package, "
            f"which takes {nginx.DEBIAN_UNIT} and {nginx.PROGRAM}: give yours other names, or "
            "change to the package"
        )
    own = list_own_proxies(config)
    if cut := [e for e in facts.entry.callers if not any(ip_address(e) in net for net in own)]:
        yield (
            f"gets requests from {', '.join(cut[:3])} on port {wanted.closed_port}, which the web "
            "entry closes to other machines. Add your load balancer or monitor to "
            "entry.trusted_proxies. If they are strangers, let the application listen on 127.0.0.1"
        )


def _require_landlock(wanted: Wanted, facts: Facts) -> Iterator[str]:
    """A node that has Flightmode is never refused.  `preflight` reports it."""
    if facts.lacks_landlock and wanted.role is Role.DATABASE and not facts.release:
        yield _NO_LANDLOCK


def _no_universe(wanted: Wanted, facts: Facts) -> Iterator[str]:
    if facts.lacks_universe and not facts.packages.issuperset(wanted.packages):
        yield (
            "has an apt without Ubuntu's component universe, from which Flightmode installs "
            "packages: run `sudo add-apt-repository universe` there"
        )


def _no_home(wanted: Wanted, facts: Facts) -> Iterator[str]:
    """Report a parent directory that PostgreSQL can't write,
    because clones are made beside the data."""
    above, user = os.path.dirname(wanted.data_dir), wanted.postgres_user
    closed = facts.above_data is Above.CLOSED
    if facts.above_data is Above.ROOT_S:
        # Data that are there already stay where they are.
        closed = taken_over(wanted, facts) is None
    if has_own_home(wanted) and closed and facts.serves is None:
        yield (
            f"has other files in {above}, and {user} can't write there: give postgres.data_dir a "
            f"directory of its own, like {above}/flightmode/postgres"
        )


def _somebody_s(cluster: DebianCluster, wanted: Wanted) -> str:
    told = (
        f"runs another PostgreSQL, {cluster.unit} "
        f"({cluster.data_dir or 'data unknown'}), which Debian could no longer start afterwards"
    )
    if cluster.data_dir == wanted.data_dir:
        return f"{told}. If nobody needs it, move it away: `{away(cluster, wanted.data_dir)}`"
    return (
        f"{told}: adopt it, or move it elsewhere (`pg_dropcluster --stop {cluster.major} "
        f"{cluster.name}` deletes it)"
    )


def _in_the_way(wanted: Wanted, facts: Facts) -> list[DebianCluster]:
    """Return the running Debian clusters that masking would stop, now or at the next boot."""
    masks = POSTGRESQL in wanted.masked and POSTGRESQL in unmasked(wanted, facts)
    adopted = taken_over(wanted, facts)
    return [each for each in facts.clusters if masks and each.active and each != adopted]


def _is_ours(facts: Facts, name: str, ours: set[str]) -> bool:
    """Whether a listener is ours: a known program counts only once our units are enabled there."""
    return name in ours and any(unit.enabled == "enabled" for unit in facts.units.values())


def refuse_shared_proxy(config: Config, looked: Mapping[str, Facts]) -> list[str]:
    """Refuse a proxy with the agent's rights in a new cluster.  A running one may get new nodes."""
    is_new = all(name in looked and not looked[name].release for name in config.nodes)
    problem = describe_sharing(config)
    return [problem] if is_new and problem else []


def unmasked(wanted: Wanted, facts: Facts) -> list[str]:
    units = facts.units
    return [n for n in wanted.masked if n not in units or units[n].enabled != "masked"]


def has_own_home(wanted: Wanted) -> bool:
    """Whether the data directory lies outside the directories that we manage."""
    return wanted.data_dir != "" and os.path.dirname(wanted.data_dir) not in wanted.directories
