"""Which machine must reach which port, and what the probes say about each.  Pure."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from ipaddress import ip_address

from flightmode.config import Config
from flightmode.model.cache import PROXY as CACHE_PROXY
from flightmode.model.cache import SENTINEL, SERVER
from flightmode.provision.desired import Role, Wanted
from flightmode.provision.port_probe import Port, Seen


@dataclass(frozen=True, slots=True)
class Need:
    """A port of `target` that `source` must reach."""

    source: Wanted
    target: Wanted
    port: Port
    purpose: str


@dataclass(frozen=True, slots=True)
class RoundTrip:
    """The times of some TCP handshakes from one machine to another, by their names."""

    source: str
    target: str
    samples_ms: tuple[float, ...]


class Outcome(Enum):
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


UNKNOWN = (Outcome.UNTRIED, Outcome.UNUSED, Outcome.NOT_ADMITTED)
_NO_ROUTE = ("ENETUNREACH", "EAFNOSUPPORT")
_FORBIDDEN = ("EPERM", "EACCES")
_FAILED = ("silent", "ECONNREFUSED", "EHOSTUNREACH", "ETIMEDOUT", *_FORBIDDEN)


@dataclass(frozen=True, slots=True)
class Findings:
    """The result of a port check."""

    refusals: tuple[str, ...]
    """What is closed to or from a new machine."""
    cautions: tuple[str, ...]
    """What is closed between machines that are set up.  The run goes on: it may be the repair."""
    summary: str
    trips: tuple[RoundTrip, ...]


def needs_of(config: Config, hosts: Sequence[Wanted]) -> list[Need]:
    """List the ports between these machines.  A pair's first port is the one to time."""
    return [
        Need(source, target, port, purpose)
        for source in hosts
        for target in hosts
        if source.host != target.host
        for port, purpose in _between(config, source, target)
    ]


def _between(config: Config, source: Wanted, target: Wanted) -> Iterator[tuple[Port, str]]:
    node, from_node = config.nodes.get(target.name), source.role is not Role.APP
    if node is not None:
        if from_node:
            yield Port(node.heartbeat_port), "heartbeats"
            yield Port(node.heartbeat_port, "udp"), "heartbeats"
            yield Port(node.etcd_client_port), "etcd"
            yield Port(node.etcd_peer_port), "etcd"
        yield Port(node.api_port), "the API"
        if target.role is Role.DATABASE and (source.role is Role.DATABASE or source.has_proxy):
            yield Port(node.postgres_port), "PostgreSQL"
    if {SENTINEL, CACHE_PROXY} & {*source.units}:
        ports = target.cache_ports.items()
        yield from ((Port(port), "the cache") for port, unit in ports if unit in (SENTINEL, SERVER))
    if source.has_entry and target.has_entry:
        yield Port(config.entry.peer_port), "the web entry"


def outcome_of(need: Need, sender: int, source: Seen, target: Seen) -> Outcome:
    """Judge one probe.  `sender` is the source's number in the block of ports."""
    tried, probe = source.tried.get((need.target.host, need.port)), (need.port, sender)
    arrived, listens = probe in target.arrived, need.port in target.listens
    if tried == "connected" or probe in target.received:
        return Outcome.OPEN
    if tried in _NO_ROUTE:
        return Outcome.NO_ROUTE
    if tried != "sent" and tried not in _FAILED:
        return Outcome.UNTRIED
    if tried in _FORBIDDEN and need.port.over == "udp":
        return Outcome.SOURCE
    if not listens and tried == "sent":
        # A service has the port, and answers no stranger.  A gateway that changes the source port
        # hides all probes from the watcher, so a missing one counts only if another has arrived.
        sees_sender = any(each == sender for _, each in target.arrived)
        if arrived or not sees_sender:
            return Outcome.OPEN if arrived else Outcome.UNTRIED
    if not listens and tried == "ECONNREFUSED":
        return Outcome.UNUSED
    if target.sees and not arrived:
        return Outcome.PROVIDER
    if target.has_ufw or (source.is_new and not target.is_new):
        return Outcome.NOT_ADMITTED
    if arrived:
        return Outcome.FIREWALLD if target.has_firewalld else Outcome.HOST
    return Outcome.EITHER if listens else Outcome.UNTRIED


def findings_of(needs: Sequence[Need], seen: Mapping[str, Seen]) -> Findings:
    """Judge all probes.  `seen` has each machine, in the order of their numbers."""
    numbers = {name: at for at, name in enumerate(seen)}
    pairs: dict[tuple[str, str], dict[Outcome, list[Need]]] = {}
    outcomes, refusals, cautions, trips = list[Outcome](), list[str](), list[str](), []
    for need in needs:
        source, target = need.source.name, need.target.name
        outcomes.append(outcome_of(need, numbers[source], seen[source], seen[target]))
        pairs.setdefault((source, target), {}).setdefault(outcomes[-1], []).append(need)
    for (source, target), found in pairs.items():
        need = next(iter(found.values()))[0]
        told = refusals if seen[source].is_new or seen[target].is_new else cautions
        told += [
            _closed(group, outcome)
            for outcome, group in found.items()
            if outcome is not Outcome.OPEN and outcome not in UNKNOWN
        ]
        # The user's own rules may admit an application's machine by another address.
        told = cautions if need.source.role is Role.APP else told
        told += _from_another_address(need, numbers[source], seen[target])
        if samples_ms := seen[source].trips_ms.get(need.target.host):
            trips.append(RoundTrip(source, target, tuple(samples_ms)))
    return Findings(tuple(refusals), tuple(cautions), _summary(outcomes), tuple(trips))


def _closed(needs: Sequence[Need], outcome: Outcome) -> str:
    source, target = needs[0].source, needs[0].target
    ports = ", ".join(f"{each.port} ({each.purpose})" for each in needs)
    why = outcome.value.format(source=source.name, target=target.name)
    return (
        f"{source.name} ({source.host}) can't reach {target.name} ({target.host}) on {ports}: {why}"
    )


def _from_another_address(need: Need, sender: int, target: Seen) -> list[str]:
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


def _summary(outcomes: Sequence[Outcome]) -> str:
    unknown = [f"{outcomes.count(each)} ({each.value})" for each in UNKNOWN if each in outcomes]
    line = f"ports between the machines: {outcomes.count(Outcome.OPEN)} of {len(outcomes)} open"
    return f"{line}; unknown: {', '.join(unknown)}" if unknown else line
