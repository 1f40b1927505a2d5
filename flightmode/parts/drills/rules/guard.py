"""Decides whether a drill may begin, and gives every reason against it.

It does not ask for a calm week: drills are how a new cluster earns trust.
"""

from collections.abc import Iterator
from typing import Final

from flightmode.model.cluster import ClusterState, Mode
from flightmode.model.drill import NEW_LEADER, WITH_FAULT, Drills, Kind, Reason
from flightmode.model.duration import duration
from flightmode.model.major_upgrade import ENDED
from flightmode.parts.app.rules.worker_findings import FilesOnOneMachine
from flightmode.parts.drills.rules.holds import explain_holds
from flightmode.parts.drills.rules.look import Look
from flightmode.parts.entry.rules import shortfalls as entry_shortfalls
from flightmode.preflight import shortfalls
from flightmode.preflight.proofs import ServiceOutOfReach, ServiceUnproved

UNSEEN: Final = Reason("the cluster's state is unknown: etcd or the agent does not answer")
ENTRY_FLAPS_S: Final = 3600.0
"""Each removal of an address within this time doubles its wait before it returns to DNS."""

_NO_SPARE_ENTRY: Final = (entry_shortfalls.SingleEntry.code, entry_shortfalls.DnsUnmanaged.code)
_LASTING: Final = (
    shortfalls.CertificateEnds.code,
    shortfalls.IndexesOutdated.code,
    FilesOnOneMachine.code,
    *_NO_SPARE_ENTRY,
)
"""Findings that last for weeks, and make no failover of the database worse."""
_OF_PROOFS: Final = (ServiceOutOfReach.code, ServiceUnproved.code)
"""Findings that matter only if their node becomes the primary."""


def refusals(kind: Kind, look: Look, drills: Drills) -> tuple[Reason, ...]:
    """Return every reason why that drill may not begin now.  What is unknown refuses."""
    found = [*unwell(look), *_of_backups(kind, look), *explain_holds(drills, look.wall_s)]
    if look.flying:
        found.append(Reason("a flight is on, so the owner could not help", "flightmode land"))
    if look.state is not None:
        found += _other_work(look)
        found += _list_successors_lacks(kind, look, look.state)
        if look.state.upgrade is not None and look.state.upgrade.phase not in ENDED:
            found.append(Reason("a major upgrade is under way"))
        found += _budgets(kind, look, look.state, drills)
    if kind in WITH_FAULT and not look.proxies:
        text = "no proxy reports to the nodes, so nothing could measure the pause or count the rows"
        found.append(Reason(text, "flightmode proxy --help"))
    found += _of_entries(kind, look)
    return tuple(dict.fromkeys(found))


def unwell(look: Look) -> tuple[Reason, ...]:
    """Return what keeps the cluster from being healthy.  It holds before a drill, and after it."""
    state = look.state
    if state is None:
        return (UNSEEN,)
    found = tuple(
        Reason(f"{each.what} ({each.code})", each.remedy)
        for each in look.findings
        if each.hurts or each.code not in (*_LASTING, *_OF_PROOFS)
    )
    return found or tuple(_not_redundant(look, state))


def _not_redundant(look: Look, state: ClusterState) -> Iterator[Reason]:
    """Check the essentials directly, so that no change to the findings can open the guard."""
    heard = {each.name for each in look.nodes if each.heard}
    for node in look.policy.nodes:
        if node.name not in heard:
            yield Reason(f"{node.name} is silent")
    if look.writes != state.leader or state.handover is not None or state.given:
        yield Reason("the leader is changing")
    if state.mode is not Mode.SYNC or not state.sync:
        yield Reason("no standby has every commit")
    if state.pause is not None:
        yield Reason("failovers are paused", "flightmode resume")
    for entry in look.entries:
        if entry.state != "serving" or entry.in_dns is False:
            yield Reason(f"the web entry on {entry.name} does not serve", "flightmode entry status")


def _list_successors_lacks(kind: Kind, look: Look, state: ClusterState) -> Iterator[Reason]:
    for each in look.findings if kind in NEW_LEADER else ():
        if each.code in _OF_PROOFS and each.node in state.sync:
            yield Reason(f"{each.what} ({each.code})", each.remedy)


def _other_work(look: Look) -> Iterator[Reason]:
    for kind in look.requests:
        yield Reason(f"a {kind} is under way")
    for node in look.nodes:
        if node.job is not None:
            yield Reason(f"{node.name} is busy: {node.job}")
    if len({each.version for each in look.nodes if each.version is not None}) > 1:
        yield Reason("the nodes run different releases", "flightmode upgrade")


def _of_backups(kind: Kind, look: Look) -> Iterator[Reason]:
    backups, remedy = look.backups, "flightmode backup list"
    if backups is None:
        yield Reason("there are no backups: add [backup] to flightmode.toml", "flightmode check")
        return
    if backups.newest_wall_s is None:
        yield Reason("there is no backup yet", "flightmode backup now")
    elif (age_s := look.wall_s - backups.newest_wall_s) > backups.late_s:
        yield Reason(f"the latest restorable point is {duration(age_s)} old", remedy)
    if backups.problem is not None:
        yield Reason(f"the backups have a problem: {backups.problem}", remedy)
    if backups.running and kind in NEW_LEADER:
        yield Reason("a backup is running, and a failover would end it", remedy)
    if backups.rehearsal and backups.rehearsal.problem is not None and kind in WITH_FAULT:
        yield Reason("the last test restore has failed", "flightmode drill restore")


def _budgets(kind: Kind, look: Look, state: ClusterState, drills: Drills) -> Iterator[Reason]:
    """Leave enough of the failover's own limits that the next real failure is handled as usual."""
    policy = look.policy
    if kind is Kind.PRIMARY:
        # The drill counts as a crash.  After `crashes_max` of them, no standby takes over.
        ends = sorted(at_s + policy.crash_window_s - look.wall_s for at_s in state.crashes_wall_s)
        spare = policy.crashes_max - 2
        if spare < 0:
            text = "guards.crashes_max is below 2: after the drill, a real crash gets no failover"
            yield Reason(text, "flightmode drill host")
        elif len(ends) > spare and (wait_s := ends[-spare - 1]) > 0:
            text = (
                "PostgreSQL has crashed or was stopped recently. After one more, a real crash "
                "would get no failover"
            )
            yield Reason(text, "flightmode drill primary", wait_s)
    for last in drills.recent if kind in WITH_FAULT else ():
        if last.fault_wall_s is None:
            continue
        left_s = last.ended_wall_s + ENTRY_FLAPS_S - look.wall_s
        if kind is last.kind is Kind.ENTRY and left_s > 0:
            text = "after a second drill within an hour, DNS would take the address back later"
            yield Reason(f"{text}: wait {duration(left_s)}", "flightmode drill entry")
        if last.kind is Kind.STANDBY:
            wait_s = last.fault_wall_s + (last.limit_s or 0.0) + policy.flap_window_s - look.wall_s
            if wait_s > 0:
                text = "the standby still counts as flapping after its drill"
                yield Reason(text, f"flightmode drill {kind}", wait_s)


def _of_entries(kind: Kind, look: Look) -> Iterator[Reason]:
    """A drill that can hit an entry's machine needs a way to send customers to another one."""
    is_on_a_node = any(look.policy.node(each.name) for each in look.entries)
    may_hit = kind is Kind.ENTRY or (is_on_a_node and kind in WITH_FAULT - {Kind.PRIMARY})
    for each in look.findings if may_hit else ():
        if each.code in _NO_SPARE_ENTRY:
            yield Reason(f"{each.what} ({each.code})", each.remedy)
    for entry in look.entries if kind is Kind.ENTRY else ():
        if entry.obstacle:
            yield Reason(
                f"{entry.name} can't make the fault: {entry.obstacle}", "flightmode upgrade"
            )
