"""What the next failover needs of the cluster: a primary, a ready standby and a healthy etcd."""

from collections import Counter
from collections.abc import Iterator, Sequence

from flightmode.errors.base import read_code
from flightmode.errors.node_reports import DataGone
from flightmode.health import finding_codes as lacks
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding
from flightmode.health.major_upgrade_status import describe_upgrade_phase
from flightmode.health.witness_wal_checks import describe_solo_commits, describe_witness_rescue
from flightmode.model.cluster.cluster_state import CommitMode, LeaderStopReason
from flightmode.model.postgres.major_upgrade import HOLDING
from flightmode.model.text.plural import format_count

_UNRECORDED = "for a cause that is only in the log of the node that was primary at the time"
_FORCE = "flightmode failover --accept-data-loss"
_STEADY_S = 20.0
"""An etcd member that was unhealthy counts again after this time without a relapse."""


def check_primary_serves(facts: HealthFacts) -> Iterator[Finding]:
    """Check that a node accepts writes, and gives signs of life."""
    if facts.has_never_read_etcd:
        return
    if facts.state is None:
        yield lacks.NoCluster.build_finding("there is no cluster yet: no node has created the database")
    elif _has_too_few_machines(facts):
        kind = lacks.NobodyServes if facts.writes is None else lacks.PrimaryLost
        yield kind.build_finding(_advise_starting_machines(facts), remedy="flightmode explain two-machines-gone")
    elif facts.writes is None and (upgrade := facts.state.upgrade) and upgrade.phase in HOLDING:
        yield lacks.NobodyServes.build_finding(f"no node accepts writes: {describe_upgrade_phase(upgrade)}")
    elif facts.writes is None and _has_solo_leader_lost_data(facts):
        text = (
            f"no node accepts writes: {facts.route}. No standby takes over automatically, because none has every commit"
        )
        yield lacks.NobodyServes.build_finding(text + describe_witness_rescue(facts, facts.state.leader), remedy=_FORCE)
    elif facts.writes is None:
        yield lacks.NobodyServes.build_finding(f"no node accepts writes: {facts.route}")
    elif may_leader_still_serve(facts):
        text = (
            f"the agent of {facts.writes} is silent, and no standby has every commit. The machine "
            "answers, so its PostgreSQL may still be serving: restart the agent first"
        )
        yield lacks.PrimaryLost.build_finding(text, facts.writes, "systemctl restart flightmode-agent")
    elif silent_leader_name(facts) is not None:
        remedy = _FORCE if facts.state.mode is CommitMode.SOLO else None
        yield lacks.PrimaryLost.build_finding(_describe_next_step(facts, facts.writes), remedy=remedy)


def _has_solo_leader_lost_data(facts: HealthFacts) -> bool:
    state = facts.state
    leader = facts.store.find_member(state.leader) if state is not None and state.mode is CommitMode.SOLO else None
    return leader is not None and read_code(leader.problem) == DataGone.code


def silent_leader_name(facts: HealthFacts) -> str | None:
    """Return the leader's name if it gives no sign of life.  Otherwise return None.

    In mode solo or during a pause, no node replaces it, however long that lasts.
    """
    if facts.writes in (None, facts.node) or facts.is_reporting(str(facts.writes)):
        return None
    # A primary may keep running without its agent.  A standby that streams from it shows that.
    followed = any(name != facts.writes for name in facts.reads)
    return None if followed else facts.writes


def may_leader_still_serve(facts: HealthFacts) -> bool:
    """Whether a silent leader may have lost only its agent.

    In mode solo, PostgreSQL keeps running without one, because its permission has no end.
    """
    state, votes = facts.state, facts.recent_etcd_health
    if state is None or state.mode is not CommitMode.SOLO or not facts.store.reachable:
        return False
    return votes is not None and silent_leader_name(facts) in votes.well


def _has_too_few_machines(facts: HealthFacts) -> bool:
    """Whether the leader is silent, and too few machines are left for any failover."""
    state = facts.state
    if state is None or state.leader == facts.node or facts.is_reporting(state.leader):
        return False
    if may_leader_still_serve(facts) or (facts.writes is not None and silent_leader_name(facts) is None):
        return False
    return not facts.store.reachable or not any(facts.reporting_databases())


def _name_primary(name: str, mode: CommitMode) -> str:
    if mode is CommitMode.SOLO:
        return f"the primary {name}, which had no synchronous standby,"
    return f"the primary {name}"


def _advise_starting_machines(facts: HealthFacts) -> str:
    """Name every silent machine.  Starting them loses nothing, unlike a forced failover."""
    state = facts.state
    assert state is not None
    others = (each.name for each in facts.policy.nodes)
    silent = [name for name in others if name not in (facts.node, state.leader) and not facts.is_reporting(name)]
    leader = _name_primary(state.leader, state.mode)
    who = f"{' and '.join((leader, *silent))} {'are' if silent else 'is'} silent"
    text = f"{who}. Start the machines: the cluster then continues by itself, and loses nothing"
    if facts.store.reachable:
        return text
    return (
        f"{text}. No standby can take over until etcd answers, which needs two of the three "
        f"machines. If they are running, {facts.node} itself may be cut off"
    )


def _describe_next_step(facts: HealthFacts, lost: str) -> str:
    """Describe what happens next in a cluster whose leader is silent."""
    state = facts.state
    assert state is not None
    text = f"{_name_primary(lost, state.mode)} is silent: it is down or cut off. "
    if state.mode is CommitMode.SOLO:
        return (
            f"{text}No standby takes over automatically, because none has every commit. "
            f"Try to bring {lost} back first. Use the command only if it is gone for good"
            f"{describe_witness_rescue(facts, lost)}"
        )
    holders = ", ".join(state.sync)
    if state.pause is None:
        return f"{text}{holders} has every commit and is about to take over"
    return f"{text}{holders} has every commit and takes over when the pause ends. Use the command to fail over now"


def check_sync_standby(facts: HealthFacts) -> Iterator[Finding]:
    """Check that a standby can be promoted without loss."""
    state = facts.state
    if state is not None and state.mode is CommitMode.SOLO and silent_leader_name(facts) is None:
        text = f"no standby has every commit: if {state.leader} fails, none takes over"
        yield lacks.Alone.build_finding(text + describe_solo_commits(facts))


def check_failover_allowed(facts: HealthFacts) -> Iterator[Finding]:
    """Check that there is no pause and no crash loop."""
    state, policy = facts.state, facts.policy
    if state is None:
        return
    if state.pause is not None:
        text = f"paused by {state.pause.asked_by}: there is no failover until the pause ends"
        yield lacks.Paused.build_finding(text)
    since_s = facts.wall_s - policy.crash_window_s
    recent = [at_s for at_s in state.crashes_wall_s if at_s > since_s]
    if recent and len(recent) >= policy.crashes_max:
        minutes = format_count(policy.crash_window_s / 60, "minute")
        known = {each.wall_s: each for each in state.stops}
        causes = _describe_stops([known.get(at_s, LeaderStopReason(at_s, _UNRECORDED)) for at_s in recent])
        text = (
            f"the primary stopped {format_count(len(recent), 'time')} within {minutes}: {causes}. The "
            "next time it is restarted in place, which takes longer than a failover"
        )
        yield lacks.CrashesGoRound.build_finding(text)


def _describe_stops(stops: Sequence[LeaderStopReason]) -> str:
    """Name each cause once, with the last load that was measured at it."""
    loads = {each.what: f", while {each.load}" for each in stops if each.load}
    return "; ".join(
        f"{format_count(count, 'time') + ' ' if count > 1 else ''}{what}{loads.get(what, '')}"
        for what, count in Counter(each.what for each in stops).items()
    )


def check_etcd_members(facts: HealthFacts) -> Iterator[Finding]:
    """Check that all etcd members are healthy, so that losing any machine leaves a majority."""
    if facts.store.refuses_since_s is not None:
        text = "etcd answers but accepts no writes: no standby can take over until etcd recovers"
        yield lacks.EtcdSilent.build_finding(text, facts.node)
    elif not facts.store.reachable:
        text = f"etcd does not answer {facts.node}: no standby can take over until etcd recovers"
        yield lacks.EtcdSilent.build_finding(text, facts.node)
    votes = facts.recent_etcd_health
    if votes is None:
        return
    for node in facts.policy.nodes:
        ailed_s = dict(votes.ailed).get(node.name)
        if node.name not in votes.well and not facts.is_reporting(node.name):
            # The whole machine is down: `nodes.check_agents_report` says so.
            continue
        if node.name not in votes.well:
            text = f"the etcd member on {node.name} is unhealthy"
        elif ailed_s is not None and facts.now_s - ailed_s < _STEADY_S:
            text = f"the etcd member on {node.name} is unstable"
        else:
            continue
        cost = "if one more machine fails, no standby can take over"
        yield lacks.EtcdVoteMissing.build_finding(f"{text}: {cost}", node.name)
