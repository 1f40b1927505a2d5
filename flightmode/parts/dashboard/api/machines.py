"""The machines of the drawing, and what flows between them.  Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.api.routes.status import ClusterStatus, NodeStatus
from flightmode.model.plural import counted
from flightmode.parts.dashboard.api.headline import Tone, is_fresh
from flightmode.parts.dashboard.api.restorable import Restorable
from flightmode.parts.dashboard.api.units import size
from flightmode.preflight.evidence import Evidence

_MOST: Final = 3
"""How many entries or proxies are drawn."""
_RECENT_S: Final = 15.0
"""How long an error turns a proxy yellow."""
_ENTRY_TONES: Final = {"serving": Tone.GREEN, "down": Tone.RED, "no application": Tone.RED}
_WORST_FIRST: Final = (Tone.RED, Tone.YELLOW, Tone.GREY, Tone.GREEN)


@dataclass(frozen=True, slots=True)
class Machine:
    kind: str
    """`entry`, `proxy`, `database`, `witness` or `backups`."""
    name: str
    state: str
    tone: Tone
    is_primary: bool = False


@dataclass(frozen=True, slots=True)
class Flow:
    source: Machine
    target: Machine
    what: str
    """`web`, `SQL`, `WAL` or `vote`."""
    works: bool


@dataclass(frozen=True, slots=True)
class Machines:
    tiers: tuple[tuple[Machine, ...], ...]
    """From the customers to the backups.  None is empty."""
    flows: tuple[Flow, ...]


def machines_of(status: ClusterStatus, evidence: Evidence, restorable: Restorable) -> Machines:
    """Collect the machines.  Two databases keep their places, so a failover turns the arrows."""
    entries = _few(
        [
            Machine(
                "entry",
                each.name,
                f"entry: {each.state}",
                _ENTRY_TONES.get(each.state, Tone.YELLOW),
            )
            for each in (status.entry.machines if status.entry else ())
        ]
    )
    proxies = _few(list(_proxies(evidence)))
    nodes = {each.name: _node(each, status) for each in status.nodes}
    databases = [each for each in nodes.values() if each.kind == "database"]
    witnesses = [each for each in nodes.values() if each.kind == "witness"]
    backups = Machine("backups", "Backups", restorable.state, restorable.tone)
    flows = [
        Flow(entry, proxy, "web", entry.tone is Tone.GREEN)
        for entry in entries
        for proxy in proxies
        if entry.name == proxy.name
    ]
    leader = None if status.state is None else nodes.get(status.state.leader)
    if leader is not None:
        if len(databases) > 2:
            databases.remove(leader)
            databases.insert(1, leader)
        serves = leader.is_primary and leader.tone is not Tone.RED
        flows += [
            Flow(each, leader, "SQL", serves and each.tone is not Tone.RED) for each in proxies
        ]
        flows += [
            Flow(leader, nodes[each.name], "WAL", serves and each.heard and each.streaming)
            for each in status.nodes
            if each.kind != "witness" and each.name != leader.name
        ]
        flows += [
            Flow(each, leader, "vote", serves and each.tone is Tone.GREEN) for each in witnesses
        ]
        flows.append(Flow(leader, backups, "WAL", serves and backups.tone is Tone.GREEN))
    tiers = (entries, proxies, databases, [backups, *witnesses])
    return Machines(tuple(tuple(each) for each in tiers if each), tuple(flows))


def _node(node: NodeStatus, status: ClusterStatus) -> Machine:
    kind = "witness" if node.kind == "witness" else "database"
    if not is_fresh(status):
        return Machine(kind, node.name, "unknown", Tone.GREY)
    if not status.store_reachable:
        return Machine(kind, node.name, "unknown: no etcd", Tone.GREY, node.name == status.writes)
    if not node.heard:
        return Machine(kind, node.name, "silent", Tone.RED)
    tone = Tone.YELLOW if node.problem else Tone.GREEN
    if kind == "witness":
        return Machine(kind, node.name, "witness", tone)
    if node.name == status.writes:
        return Machine(kind, node.name, "primary", tone, is_primary=True)
    if node.role == "standby" and node.streaming:
        behind = "behind" if node.lag_bytes is None else f"{size(node.lag_bytes)} behind"
        state = "standby, in sync" if node.sync else f"standby, {behind}"
        return Machine(kind, node.name, state, tone if node.sync else Tone.YELLOW)
    if node.role == "standby":
        return Machine(kind, node.name, "standby, no stream", Tone.YELLOW)
    state = node.job or ("takes no writes" if node.role == "leader" else node.role)
    return Machine(kind, node.name, state, Tone.YELLOW if node.job else Tone.RED)


def _proxies(evidence: Evidence) -> Iterator[Machine]:
    reports = [each for each in evidence.reports() if not each[1].leaving]
    for name in sorted({name for name, _ in (*evidence.expected.apps, *reports)}):
        mine = [traffic for proxy, traffic in reports if proxy == name]
        pools = [pool for traffic in mine for pool in traffic.pools]
        waiting = sum(each.queue.waiting for each in pools if each.queue.oldest_wait_s >= 1)
        failures = [each for pool in pools for each in pool.failures if not each.by_hand]
        errors = sum(each.count for each in failures if each.ago_s < _RECENT_S)
        if not mine:
            yield Machine("proxy", name, "proxy: silent", Tone.RED)
        elif waiting:
            yield Machine("proxy", name, f"proxy: {waiting} waiting", Tone.YELLOW)
        elif errors:
            yield Machine("proxy", name, f"proxy: {counted(errors, 'error')}", Tone.YELLOW)
        else:
            per_minute = sum(each.succeeded for each in pools)
            rate = f"{per_minute / 60:,.0f} tx/s" if per_minute >= 60 else f"{per_minute} tx/min"
            yield Machine("proxy", name, f"proxy: {rate}", Tone.GREEN)


def _few(machines: Sequence[Machine]) -> Sequence[Machine]:
    """Draw the worst ones, and one box for the rest."""
    if len(machines) <= _MOST:
        return machines
    ranked = sorted(machines, key=lambda each: _WORST_FIRST.index(each.tone))
    rest = ranked[_MOST - 1 :]
    well = sum(each.tone is Tone.GREEN for each in rest)
    more = Machine(
        rest[0].kind, f"{len(rest)} more", f"{counted(well, 'is', 'are')} well", rest[0].tone
    )
    return [*ranked[: _MOST - 1], more]
