"""Which machine must reach which port, and what the probes say about each.  Pure."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from ipaddress import ip_address

from flightmode.config import Config
from flightmode.model.app.cache import PROXY as CACHE_PROXY
from flightmode.model.app.cache import SENTINEL, SERVER
from flightmode.provision.desired.desired_state import WAL_STORE, DesiredHost, HostRole
from flightmode.provision.network.port_probe import PortProbeReport, ProbedPort

_OF_WAL = "the copy of the WAL, without which the cluster works too"


@dataclass(frozen=True, slots=True)
class RequiredPort:
    """A port of `target` that `source` must reach."""

    source: DesiredHost
    target: DesiredHost
    port: ProbedPort
    purpose: str


@dataclass(frozen=True, slots=True)
class PortRoundTrip:
    """The times of some TCP handshakes from one machine to another, by their names."""

    source: str
    target: str
    samples_ms: tuple[float, ...]


class ProbeOutcome(Enum):
    """What a probe shows.  Each value gives the reason, and for a closed port the remedy."""

    OPEN = "open"
    UNTRIED = "no probe was possible"
    UNUSED = "nothing listens yet"
    NOT_ADMITTED = "provision has yet to open the firewall"
    NO_ROUTE = (
        "{source} has no route to that address. All machines need IPv4, or all need IPv6, and a "
        "private address works only inside its network"
    )
    PROVIDER = (
        "nothing arrives at {target}. Open that in your provider's firewall (security group), for "
        "traffic into {target} and out of {source}. A firewall on {source} could block it too"
    )
    HOST = (
        "the packets arrive at {target}, so a firewall on {target} itself is the likely cause. "
        "`nft list ruleset` and `iptables -S` show its rules"
    )
    FIREWALLD = (
        "{target} has the firewall firewalld, which Flightmode does not change. Open each port "
        "there, like `sudo firewall-cmd --permanent --add-port=2380/tcp`, and then run "
        "`sudo firewall-cmd --reload`"
    )
    SOURCE = "a firewall on {source} itself forbids it. `nft list ruleset` shows its rules"
    EITHER = "open that in your provider's firewall, and in any firewall on {target}"


UNKNOWN = (ProbeOutcome.UNTRIED, ProbeOutcome.UNUSED, ProbeOutcome.NOT_ADMITTED)
_NO_ROUTE = ("ENETUNREACH", "EAFNOSUPPORT")
_FORBIDDEN = ("EPERM", "EACCES")
_FAILED = ("silent", "ECONNREFUSED", "EHOSTUNREACH", "ETIMEDOUT", *_FORBIDDEN)


@dataclass(frozen=True, slots=True)
class PortCheckResult:
    """The result of a port check."""

    refusals: tuple[str, ...]
    """What is closed to or from a new machine."""
    cautions: tuple[str, ...]
    """What is closed between machines that are set up.  The run goes on: it may be the repair."""
    summary: str
    trips: tuple[PortRoundTrip, ...]


def list_required_ports(config: Config, hosts: Sequence[DesiredHost]) -> list[RequiredPort]:
    """List the ports between these machines.  A pair's first port is the one to time."""
    return [
        RequiredPort(source, target, port, purpose)
        for source in hosts
        for target in hosts
        if source.host != target.host
        for port, purpose in _list_ports_between(config, source, target)
    ]


def _list_ports_between(config: Config, source: DesiredHost, target: DesiredHost) -> Iterator[tuple[ProbedPort, str]]:
    node, from_node = config.nodes.get(target.name), source.role is not HostRole.APP
    if node is not None:
        if from_node:
            yield ProbedPort(node.heartbeat_port), "heartbeats"
            yield ProbedPort(node.heartbeat_port, "udp"), "heartbeats"
            yield ProbedPort(node.etcd_client_port), "etcd"
            yield ProbedPort(node.etcd_peer_port), "etcd"
        yield ProbedPort(node.api_port), "the API"
        if target.role is HostRole.DATABASE and (source.role is HostRole.DATABASE or source.has_proxy):
            yield ProbedPort(node.postgres_port), "PostgreSQL"
        if WAL_STORE in target.units and source.role is HostRole.DATABASE:
            yield ProbedPort(node.wal_port), _OF_WAL
    if {SENTINEL, CACHE_PROXY} & {*source.units}:
        ports = target.cache_ports.items()
        yield from ((ProbedPort(port), "the cache") for port, unit in ports if unit in (SENTINEL, SERVER))
    if source.has_entry and target.has_entry:
        yield ProbedPort(config.entry.peer_port), "the web entry"


def judge_probe(need: RequiredPort, sender: int, source: PortProbeReport, target: PortProbeReport) -> ProbeOutcome:
    """Judge one probe.  `sender` is the source's number in the block of ports."""
    tried, probe = source.tried.get((need.target.host, need.port)), (need.port, sender)
    arrived, listens = probe in target.arrived, need.port in target.listens
    if tried == "connected" or probe in target.received:
        return ProbeOutcome.OPEN
    if tried in _NO_ROUTE:
        return ProbeOutcome.NO_ROUTE
    if tried != "sent" and tried not in _FAILED:
        return ProbeOutcome.UNTRIED
    if tried in _FORBIDDEN and need.port.over == "udp":
        return ProbeOutcome.SOURCE
    if not listens and tried == "sent":
        # A service has the port, and answers no stranger.  A gateway that changes the source port
        # hides all probes from the watcher, so a missing one counts only if another has arrived.
        sees_sender = any(each == sender for _, each in target.arrived)
        if arrived or not sees_sender:
            return ProbeOutcome.OPEN if arrived else ProbeOutcome.UNTRIED
    if not listens and tried == "ECONNREFUSED":
        return ProbeOutcome.UNUSED
    if target.sees and not arrived:
        return ProbeOutcome.PROVIDER
    if target.has_ufw or (source.is_new and not target.is_new):
        return ProbeOutcome.NOT_ADMITTED
    if arrived:
        return ProbeOutcome.FIREWALLD if target.has_firewalld else ProbeOutcome.HOST
    return ProbeOutcome.EITHER if listens else ProbeOutcome.UNTRIED


def judge_all_probes(needs: Sequence[RequiredPort], seen: Mapping[str, PortProbeReport]) -> PortCheckResult:
    """Judge all probes.  `seen` has each machine, in the order of their numbers."""
    numbers = {name: at for at, name in enumerate(seen)}
    pairs: dict[tuple[str, str], dict[ProbeOutcome, list[RequiredPort]]] = {}
    outcomes, refusals, cautions, trips = list[ProbeOutcome](), list[str](), list[str](), []
    for need in needs:
        source, target = need.source.name, need.target.name
        outcomes.append(judge_probe(need, numbers[source], seen[source], seen[target]))
        if need.purpose != _OF_WAL:
            pairs.setdefault((source, target), {}).setdefault(outcomes[-1], []).append(need)
        elif outcomes[-1] not in (ProbeOutcome.OPEN, *UNKNOWN):
            cautions.append(_describe_closed_ports([need], outcomes[-1]))
    for (source, target), found in pairs.items():
        need = next(iter(found.values()))[0]
        told = refusals if seen[source].is_new or seen[target].is_new else cautions
        told += [
            _describe_closed_ports(group, outcome)
            for outcome, group in found.items()
            if outcome is not ProbeOutcome.OPEN and outcome not in UNKNOWN
        ]
        # The user's own rules may admit an application's machine by another address.
        told = cautions if need.source.role is HostRole.APP else told
        told += _check_source_address(need, numbers[source], seen[target])
        if samples_ms := seen[source].trips_ms.get(need.target.host):
            trips.append(PortRoundTrip(source, target, tuple(samples_ms)))
    if bare := [name for name, each in seen.items() if each.lacks_python]:
        cautions.append(
            f"the ports to and from {', '.join(bare)} can't be tried before Python is installed there. "
            "So they are unknown. A run without `--plan` installs python3 first, and then tries them"
        )
    return PortCheckResult(tuple(refusals), tuple(cautions), _summarize_outcomes(outcomes), tuple(trips))


def _describe_closed_ports(needs: Sequence[RequiredPort], outcome: ProbeOutcome) -> str:
    source, target = needs[0].source, needs[0].target
    ports = ", ".join(f"{each.port} ({each.purpose})" for each in needs)
    why = outcome.value.format(source=source.name, target=target.name)
    return f"{source.name} ({source.host}) can't reach {target.name} ({target.host}) on {ports}: {why}"


def _check_source_address(need: RequiredPort, sender: int, target: PortProbeReport) -> list[str]:
    """Report a machine that sends from an address which the others' rules won't admit."""
    source = need.source
    try:
        own = ip_address(source.host)
    except ValueError:
        return []
    came = [address for (_, each), address in target.arrived.items() if each == sender]
    came += [address for each, address in target.received_from.items() if each == sender]
    if not came or own in map(ip_address, came):
        return []
    return [
        f"{source.name} reaches {need.target.name} from {came[0]}, but the nodes admit it only as "
        f"{source.host}: make that its outgoing address, or use {came[0]} as its host"
    ]


def _summarize_outcomes(outcomes: Sequence[ProbeOutcome]) -> str:
    unknown = [f"{outcomes.count(each)} ({each.value})" for each in UNKNOWN if each in outcomes]
    line = f"ports between the machines: {outcomes.count(ProbeOutcome.OPEN)} of {len(outcomes)} open"
    return f"{line}; unknown: {', '.join(unknown)}" if unknown else line
