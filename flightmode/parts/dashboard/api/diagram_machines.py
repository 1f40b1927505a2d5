"""The machines of the drawing, and what flows between them.  Pure."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.health.facts import CustomerEvidence
from flightmode.model.monitoring.status import Status, StatusNode
from flightmode.model.text.plural import format_count
from flightmode.parts.dashboard.api.format_units import format_size
from flightmode.parts.dashboard.api.headline import DashboardTone, is_status_fresh
from flightmode.parts.dashboard.api.restore_window import RestoreWindow

_MOST: Final = 3
"""How many entries or proxies are drawn."""
_RECENT_S: Final = 15.0
"""How long an error turns a proxy yellow."""
_ENTRY_TONES: Final = {"serving": DashboardTone.GREEN, "down": DashboardTone.RED, "no application": DashboardTone.RED}
_WORST_FIRST: Final = (DashboardTone.RED, DashboardTone.YELLOW, DashboardTone.GREY, DashboardTone.GREEN)


@dataclass(frozen=True, slots=True)
class DiagramMachine:
    kind: str
    """`entry`, `proxy`, `database`, `witness` or `backups`."""
    name: str
    state: str
    tone: DashboardTone
    is_primary: bool = False


@dataclass(frozen=True, slots=True)
class DiagramFlow:
    source: DiagramMachine
    target: DiagramMachine
    what: str
    """`web`, `SQL`, `WAL` or `vote`."""
    works: bool


@dataclass(frozen=True, slots=True)
class DiagramMachines:
    tiers: tuple[tuple[DiagramMachine, ...], ...]
    """From the customers to the backups.  None is empty."""
    flows: tuple[DiagramFlow, ...]


def collect_machines(status: Status, evidence: CustomerEvidence, restorable: RestoreWindow) -> DiagramMachines:
    """Collect the machines.  Two databases keep their places, so a failover turns the arrows."""
    entries = _limit_to_worst(
        [
            DiagramMachine(
                "entry", each.name, f"entry: {each.state}", _ENTRY_TONES.get(each.state, DashboardTone.YELLOW)
            )
            for each in (status.entry.machines if status.entry else ())
        ]
    )
    proxies = _limit_to_worst(list(_describe_proxies(evidence)))
    nodes = {each.name: _describe_node(each, status) for each in status.nodes}
    databases = [each for each in nodes.values() if each.kind == "database"]
    witnesses = [each for each in nodes.values() if each.kind == "witness"]
    backups = DiagramMachine("backups", "Backups", restorable.state, restorable.tone)
    flows = [
        DiagramFlow(entry, proxy, "web", entry.tone is DashboardTone.GREEN)
        for entry in entries
        for proxy in proxies
        if entry.name == proxy.name
    ]
    leader = None if status.state is None else nodes.get(status.state.leader)
    if leader is not None:
        if len(databases) > 2:
            databases.remove(leader)
            databases.insert(1, leader)
        serves = leader.is_primary and leader.tone is not DashboardTone.RED
        flows += [DiagramFlow(each, leader, "SQL", serves and each.tone is not DashboardTone.RED) for each in proxies]
        flows += [
            DiagramFlow(leader, nodes[each.name], "WAL", serves and each.heard and each.streaming)
            for each in status.nodes
            if each.kind != "witness" and each.name != leader.name
        ]
        flows += [DiagramFlow(each, leader, "vote", serves and each.tone is DashboardTone.GREEN) for each in witnesses]
        flows.append(DiagramFlow(leader, backups, "WAL", serves and backups.tone is DashboardTone.GREEN))
    tiers = (entries, proxies, databases, [backups, *witnesses])
    return DiagramMachines(tuple(tuple(each) for each in tiers if each), tuple(flows))


def _describe_node(node: StatusNode, status: Status) -> DiagramMachine:
    kind = "witness" if node.kind == "witness" else "database"
    if not is_status_fresh(status):
        return DiagramMachine(kind, node.name, "unknown", DashboardTone.GREY)
    if not status.store_reachable:
        return DiagramMachine(kind, node.name, "unknown: no etcd", DashboardTone.GREY, node.name == status.writes)
    if not node.heard:
        return DiagramMachine(kind, node.name, "silent", DashboardTone.RED)
    tone = DashboardTone.YELLOW if node.problem else DashboardTone.GREEN
    if kind == "witness":
        return DiagramMachine(kind, node.name, _describe_witness(node, status), tone)
    if node.name == status.writes:
        return DiagramMachine(kind, node.name, "primary", tone, is_primary=True)
    if node.role == "standby" and node.streaming:
        behind = "behind" if node.lag_bytes is None else f"{format_size(node.lag_bytes)} behind"
        state = "standby, in sync" if node.sync else f"standby, {behind}"
        return DiagramMachine(kind, node.name, state, tone if node.sync else DashboardTone.YELLOW)
    if node.role == "standby":
        return DiagramMachine(kind, node.name, "standby, no stream", DashboardTone.YELLOW)
    state = node.job or ("takes no writes" if node.role == "leader" else node.role)
    return DiagramMachine(kind, node.name, state, DashboardTone.YELLOW if node.job else DashboardTone.RED)


def _describe_witness(node: StatusNode, status: Status) -> str:
    wal = status.witness_wal
    if wal is None or wal.witness != node.name:
        return "witness"
    return "witness, lag unknown" if wal.lag_bytes is None else f"witness, {format_size(wal.lag_bytes)} behind"


def _describe_proxies(evidence: CustomerEvidence) -> Iterator[DiagramMachine]:
    reports = [each for each in evidence.fresh_proxy_reports() if not each[1].leaving]
    for name in sorted({name for name, _ in (*evidence.expected.apps, *reports)}):
        mine = [traffic for proxy, traffic in reports if proxy == name]
        pools = [pool for traffic in mine for pool in traffic.pools]
        waiting = sum(each.queue.waiting for each in pools if each.queue.oldest_wait_s >= 1)
        failures = [each for pool in pools for each in pool.failures if not each.by_hand]
        errors = sum(each.count for each in failures if each.ago_s < _RECENT_S)
        if not mine:
            yield DiagramMachine("proxy", name, "proxy: silent", DashboardTone.RED)
        elif waiting:
            yield DiagramMachine("proxy", name, f"proxy: {waiting} waiting", DashboardTone.YELLOW)
        elif errors:
            yield DiagramMachine("proxy", name, f"proxy: {format_count(errors, 'error')}", DashboardTone.YELLOW)
        else:
            per_minute = sum(each.succeeded for each in pools)
            rate = f"{per_minute / 60:,.0f} tx/s" if per_minute >= 60 else f"{per_minute} tx/min"
            yield DiagramMachine("proxy", name, f"proxy: {rate}", DashboardTone.GREEN)


def _limit_to_worst(machines: Sequence[DiagramMachine]) -> Sequence[DiagramMachine]:
    """Draw the worst ones, and one box for the rest."""
    if len(machines) <= _MOST:
        return machines
    ranked = sorted(machines, key=lambda each: _WORST_FIRST.index(each.tone))
    rest = ranked[_MOST - 1 :]
    well = sum(each.tone is DashboardTone.GREEN for each in rest)
    more = DiagramMachine(rest[0].kind, f"{len(rest)} more", f"{format_count(well, 'is', 'are')} well", rest[0].tone)
    return [*ranked[: _MOST - 1], more]
