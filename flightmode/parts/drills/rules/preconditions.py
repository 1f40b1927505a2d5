"""Decides whether a drill may begin, and gives every reason against it.

It does not ask for a calm week: drills are how a new cluster earns trust.
"""

from collections.abc import Iterator
from typing import Final

from flightmode.health import entry_finding_codes, finding_codes
from flightmode.health.external_service_checks import ServiceOutOfReach, ServiceUnproved
from flightmode.health.worker_finding_codes import FilesInLayer, FilesOnOneMachine
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.drills.drill import NEW_LEADER, WITH_FAULT, DrillKind, DrillRefusal, DrillsRecord
from flightmode.model.postgres.major_upgrade import ENDED
from flightmode.model.text.format_duration import humanize_duration
from flightmode.parts.drills.rules.cluster_snapshot import DrillSnapshot
from flightmode.parts.drills.rules.command_holds import explain_holds

UNSEEN: Final = DrillRefusal("the cluster's state is unknown: etcd or the agent does not answer")
ENTRY_FLAPS_S: Final = 3600.0
"""Each removal of an address within this time doubles its wait before it returns to DNS."""

_NO_SPARE_ENTRY: Final = (entry_finding_codes.SingleEntry.code, entry_finding_codes.DnsUnmanaged.code)
_LASTING: Final = (
    finding_codes.CertificateEnds.code,
    finding_codes.IndexesOutdated.code,
    finding_codes.ProxySharesUser.code,
    finding_codes.WitnessLacksWal.code,
    FilesInLayer.code,
    FilesOnOneMachine.code,
    *_NO_SPARE_ENTRY,
)
"""Findings that last for weeks, and make no failover of the database worse."""
_OF_PROOFS: Final = (ServiceOutOfReach.code, ServiceUnproved.code)
"""Findings that matter only if their node becomes the primary."""


def list_refusals(kind: DrillKind, look: DrillSnapshot, drills: DrillsRecord) -> tuple[DrillRefusal, ...]:
    """Return every reason why that drill may not begin now.  What is unknown refuses."""
    found = [*list_health_problems(look), *_check_backups(kind, look), *explain_holds(drills, look.wall_s)]
    if look.flying:
        found.append(DrillRefusal("a flight is on, so the owner could not help", "flightmode land"))
    if look.state is not None:
        found += _check_no_other_work(look)
        found += _check_successors(kind, look, look.state)
        if look.state.upgrade is not None and look.state.upgrade.phase not in ENDED:
            found.append(DrillRefusal("a major upgrade is under way"))
        found += _check_failover_budgets(kind, look, look.state, drills)
    if kind in WITH_FAULT and not look.proxies:
        text = "no proxy reports to the nodes, so nothing could measure the pause or count the rows"
        found.append(DrillRefusal(text, "flightmode proxy --help"))
    found += _check_entries(kind, look)
    return tuple(dict.fromkeys(found))


def list_health_problems(look: DrillSnapshot) -> tuple[DrillRefusal, ...]:
    """Return what keeps the cluster from being healthy.  It holds before a drill, and after it."""
    state = look.state
    if state is None:
        return (UNSEEN,)
    found = tuple(
        DrillRefusal(f"{each.what} ({each.code})", each.remedy)
        for each in look.findings
        if each.hurts or each.code not in (*_LASTING, *_OF_PROOFS)
    )
    return found or tuple(_check_redundancy(look, state))


def _check_redundancy(look: DrillSnapshot, state: ClusterState) -> Iterator[DrillRefusal]:
    """Check the essentials directly, so that no change to the findings can open the guard."""
    heard = {each.name for each in look.nodes if each.heard}
    for node in look.policy.nodes:
        if node.name not in heard:
            yield DrillRefusal(f"{node.name} is silent")
    if look.writes != state.leader or state.handover is not None or state.given:
        yield DrillRefusal("the leader is changing")
    if state.mode is not CommitMode.SYNC or not state.sync:
        yield DrillRefusal("no standby has every commit")
    if state.pause is not None:
        yield DrillRefusal("failovers are paused", "flightmode resume")
    for entry in look.entries:
        if entry.state != "serving" or entry.in_dns is False:
            yield DrillRefusal(f"the web entry on {entry.name} does not serve", "flightmode entry")


def _check_successors(kind: DrillKind, look: DrillSnapshot, state: ClusterState) -> Iterator[DrillRefusal]:
    for each in look.findings if kind in NEW_LEADER else ():
        if each.code in _OF_PROOFS and each.node in state.sync:
            yield DrillRefusal(f"{each.what} ({each.code})", each.remedy)


def _check_no_other_work(look: DrillSnapshot) -> Iterator[DrillRefusal]:
    for kind in look.requests:
        yield DrillRefusal(f"a {kind} is under way")
    for node in look.nodes:
        if node.job is not None:
            yield DrillRefusal(f"{node.name} is busy: {node.job}")
    if len({each.version for each in look.nodes if each.version is not None}) > 1:
        yield DrillRefusal("the nodes run different releases", "flightmode upgrade")


def _check_backups(kind: DrillKind, look: DrillSnapshot) -> Iterator[DrillRefusal]:
    backups, remedy = look.backups, "flightmode backup list"
    if backups is None:
        yield DrillRefusal("there are no backups: add [backup] to flightmode.toml", "flightmode check")
        return
    if backups.newest_wall_s is None:
        yield DrillRefusal("there is no backup yet", "flightmode backup now")
    elif (age_s := look.wall_s - backups.newest_wall_s) > backups.late_s:
        yield DrillRefusal(f"the latest restorable point is {humanize_duration(age_s)} old", remedy)
    if backups.problem is not None:
        yield DrillRefusal(f"the backups have a problem: {backups.problem}", remedy)
    if backups.running and kind in NEW_LEADER:
        yield DrillRefusal("a backup is running, and a failover would end it", remedy)
    if backups.rehearsal and backups.rehearsal.problem is not None and kind in WITH_FAULT:
        yield DrillRefusal("the last test restore has failed", "flightmode drill restore")


def _check_failover_budgets(
    kind: DrillKind, look: DrillSnapshot, state: ClusterState, drills: DrillsRecord
) -> Iterator[DrillRefusal]:
    """Leave enough of the failover's own limits that the next real failure is handled as usual."""
    policy = look.policy
    if kind is DrillKind.PRIMARY:
        # The drill counts as a crash.  After `crashes_max` of them, no standby takes over.
        ends = sorted(at_s + policy.crash_window_s - look.wall_s for at_s in state.crashes_wall_s)
        spare = policy.crashes_max - 2
        if spare < 0:
            text = "guards.crashes_max is below 2: after the drill, a real crash gets no failover"
            yield DrillRefusal(text, "flightmode drill host")
        elif len(ends) > spare and (wait_s := ends[-spare - 1]) > 0:
            text = "PostgreSQL has crashed or was stopped recently. After one more, a real crash would get no failover"
            yield DrillRefusal(text, "flightmode drill primary", wait_s)
    for last in drills.recent if kind in WITH_FAULT else ():
        if last.fault_wall_s is None:
            continue
        left_s = last.ended_wall_s + ENTRY_FLAPS_S - look.wall_s
        if kind is last.kind is DrillKind.ENTRY and left_s > 0:
            text = "after a second drill within an hour, DNS would take the address back later"
            yield DrillRefusal(f"{text}: wait {humanize_duration(left_s)}", "flightmode drill entry")
        if last.kind is DrillKind.STANDBY:
            wait_s = last.fault_wall_s + (last.limit_s or 0.0) + policy.flap_window_s - look.wall_s
            if wait_s > 0:
                text = "so soon after its drill, one more loss would make the standby count as flapping"
                yield DrillRefusal(text, f"flightmode drill {kind}", wait_s)


def _check_entries(kind: DrillKind, look: DrillSnapshot) -> Iterator[DrillRefusal]:
    """A drill that can hit an entry's machine needs a way to send customers to another one."""
    is_on_a_node = any(look.policy.find_node(each.name) for each in look.entries)
    may_hit = kind is DrillKind.ENTRY or (is_on_a_node and kind in WITH_FAULT - {DrillKind.PRIMARY})
    for each in look.findings if may_hit else ():
        if each.code in _NO_SPARE_ENTRY:
            yield DrillRefusal(f"{each.what} ({each.code})", each.remedy)
    for entry in look.entries if kind is DrillKind.ENTRY else ():
        if entry.obstacle:
            yield DrillRefusal(f"{entry.name} can't make the fault: {entry.obstacle}", "flightmode upgrade")
