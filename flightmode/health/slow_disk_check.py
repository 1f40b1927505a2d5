"""Reports a slow disk, with the command that keeps commits from waiting for it.  Pure."""

from collections.abc import Collection, Iterator
from typing import Final

from flightmode.health import cluster_checks, node_checks, standby_checks
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding
from flightmode.health.finding_codes import DiskSlow
from flightmode.model.cluster.member import MemberRecord, NodeKind

_STOP_NODE: Final = "systemctl stop flightmode-agent flightmode-fence"
_FAILOVER_CHECKS: Final = (
    cluster_checks.check_failover_allowed,
    standby_checks.check_standbys_stream,
    standby_checks.check_replay_lag,
    standby_checks.check_extension_libraries,
    node_checks.check_fences_answer,
)
"""Nobody is advised to stop a primary while one of these has a finding."""


def check_disk_speed(facts: HealthFacts) -> Iterator[Finding]:
    """Report each node that has measured its disk as slow."""
    members = [member for _, member in facts.reporting_nodes()]
    fast_nodes = {member.name for member in members if member.slow_disk is None}
    for member in members:
        if (disk := member.slow_disk) is None:
            continue
        place = disk.directory if disk.device is None else f"{disk.device}, with {disk.directory}"
        advice, remedy = _advise(facts, member, fast_nodes)
        text = f"the disk of {member.name} ({place}) takes {disk.write_s:.1f} s for each write. {advice}"
        yield DiskSlow.build_finding(text, member.name, remedy)


def _advise(facts: HealthFacts, member: MemberRecord, fast_nodes: Collection[str]) -> tuple[str, str]:
    """Return what the disk costs, and the command.

    A switchover is no remedy for a slow primary.  Its checkpoint may stall that disk, and the node would
    return as the synchronous standby, for which commits wait just as long.
    """
    name = member.name
    if member.kind is NodeKind.WITNESS:
        return "Commits don't wait for a slow witness, but etcd and failovers may: replace the machine", DiskSlow.hint
    if facts.state is not None and name == facts.state.leader:
        successor = _find_fast_successor(facts, fast_nodes)
        if successor is None:
            return "Every commit waits for it, and no standby with a faster disk is ready to take over", DiskSlow.hint
        advice = f"Every commit waits for it. If you stop this primary, {successor} takes over with every commit"
    else:
        # In mode solo it counts too: a slow standby drops out for some seconds, and then returns.
        is_awaited = name in facts.failover_candidates or not facts.failover_candidates
        advice = "Commits wait for it whenever it is the synchronous standby"
        if not is_awaited or facts.writes not in fast_nodes:
            return advice, DiskSlow.hint
        advice += ", until you stop it"
    if sum(database in fast_nodes for database in facts.policy.database_nodes) < 2:
        advice += ". The cluster then has no standby, so replace the machine soon"
    return advice, _STOP_NODE


def _find_fast_successor(facts: HealthFacts, fast_nodes: Collection[str]) -> str | None:
    """Return the standby with a fast disk that would take over by itself, or None."""
    if any(any(check(facts)) for check in _FAILOVER_CHECKS):
        return None
    for _, standby in facts.primary_standby_pairs():
        if standby.name in fast_nodes and standby.problem is None and standby.disk_free >= facts.policy.disk_floor:
            return standby.name
    return None
