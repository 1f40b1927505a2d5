"""Which trouble a drill explains, and so raises no alert.  Pure.

Only listed findings are explained, and each only until a time that the drill's record names.  So
the silence also ends on a node that no longer reaches etcd, and knows only an old record.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from flightmode.health import cache_finding_codes
from flightmode.health import entry_finding_codes as entry_lacks
from flightmode.health import finding_codes as lacks
from flightmode.health.finding import Finding
from flightmode.health.worker_finding_codes import WorkersUnseen
from flightmode.health.write_pause_findings import NO_PRIMARY, PAUSE_HARM, REPORTED_S
from flightmode.model.drills.drill import NEW_LEADER, DrillKind, DrillsRecord, DrillWindow
from flightmode.model.monitoring.status import Status
from flightmode.model.traffic.customer_verdict import CustomerVerdict

SKEW_S: Final = 5.0
"""The tolerance for differences between the nodes' clocks."""
REJOINS_S: Final = 30.0
"""How long the target may need after its fault to reach etcd again."""

_OF_AN_ENTRY: Final = frozenset(
    each.code
    for each in (
        entry_lacks.EntryDown,
        entry_lacks.EntrySilent,
        entry_lacks.DeadAddress,
        entry_lacks.AddressFails,
        entry_lacks.AppDown,
    )
)
_OF_A_NODE: Final = _OF_AN_ENTRY | {
    each.code
    for each in (
        lacks.Alone,
        lacks.StandbyAstray,
        lacks.StandbyBusy,
        lacks.ReplayBehind,
        lacks.EtcdSilent,
        lacks.EtcdVoteMissing,
        lacks.NodeSilent,
        lacks.MachineDown,
        lacks.FenceSilent,
        lacks.ProxyCutOff,
        lacks.ProxySilent,
        lacks.Unseen,
        entry_lacks.EntriesUnseen,
        cache_finding_codes.CacheAlone,
        cache_finding_codes.SentinelSilent,
        WorkersUnseen,
    )
}
"""What the target shows while it is away, or on its way back."""


@dataclass(frozen=True, slots=True)
class _Effect:
    window: DrillWindow
    pause_ends_wall_s: float
    back_wall_s: float
    """After this time, the fault explains no harm to customers."""


def drop_drill_findings(status: Status, drills: DrillsRecord | None, wall_s: float) -> Status:
    """Return the status without the findings that a drill explains."""
    if drills is None:
        return status
    if _is_cut_off_target(status, drills, wall_s):
        # It sees nothing, and the other nodes alert if something is wrong.
        return replace(status, findings=(), customers=CustomerVerdict.UNKNOWN)
    effects = [each for each in _list_drill_effects(drills) if _is_in_window(each.window, wall_s)]
    left = tuple(
        finding for finding in status.findings if not any(_explains_finding(each, finding, wall_s) for each in effects)
    )
    if len(left) == len(status.findings):
        return status
    is_hurt = any(each.hurts or each.code in NO_PRIMARY for each in left)
    was_hurt = CustomerVerdict.parse(status.customers).hurts_customers
    customers = CustomerVerdict.UNKNOWN if was_hurt and not is_hurt else status.customers
    return replace(status, findings=left, customers=customers)


def is_drilled_failover(windows: Iterable[DrillWindow], previous: str | None, term: int, wall_s: float) -> bool:
    """Whether a drill has made `previous` lose the lead at that time, and so begun `term`."""
    return any(
        each.kind in NEW_LEADER and each.target == previous and _is_in_window(each, wall_s)
        for each in windows
        if each.failover_term in (None, term)
    )


def _is_in_window(window: DrillWindow, wall_s: float) -> bool:
    return window.from_wall_s - SKEW_S <= wall_s <= window.until_wall_s


def _list_drill_effects(drills: DrillsRecord) -> Iterator[_Effect]:
    found = [(each.window, each.limit_s, each.ended_wall_s) for each in drills.recent]
    if (running := drills.running) is not None:
        back_s = (running.fault_wall_s or 0.0) + running.plan.fault_s + REJOINS_S
        found.append((running.window, running.plan.limit_s, back_s))
    for window, limit_s, back_s in found:
        if window is not None:
            yield _Effect(window, window.from_wall_s + (limit_s or 0.0) + REPORTED_S, back_s)


def _explains_finding(effect: _Effect, finding: Finding, wall_s: float) -> bool:
    window, code = effect.window, finding.code
    if code in NO_PRIMARY:
        return window.kind in NEW_LEADER and wall_s <= effect.pause_ends_wall_s
    if code in PAUSE_HARM:
        return wall_s <= effect.pause_ends_wall_s
    if code not in (_OF_AN_ENTRY if window.kind is DrillKind.ENTRY else _OF_A_NODE):
        return False
    if finding.hurts and wall_s > effect.back_wall_s:
        return False
    if finding.node is not None:
        return finding.node == window.target
    if code == entry_lacks.AddressFails.code:
        return wall_s <= effect.pause_ends_wall_s
    return code == lacks.Alone.code and window.kind is not DrillKind.WITNESS


def _is_cut_off_target(status: Status, drills: DrillsRecord, wall_s: float) -> bool:
    """Whether the node that answers has lost etcd by its own drill."""
    running = drills.running
    if running is None or running.window is None or status.store_reachable:
        return False
    plan, from_s = running.plan, running.window.from_wall_s
    is_away = plan.target == status.node and plan.kind not in (DrillKind.PRIMARY, DrillKind.ENTRY)
    return is_away and from_s - SKEW_S <= wall_s <= from_s + plan.fault_s + REJOINS_S
