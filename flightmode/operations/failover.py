"""Manual failover: when it is refused, which node to promote, and which commits are lost."""

from flightmode.decide.recovery.forced_failover import describe_unproven_copy, describe_unproven_death
from flightmode.errors import NotNeeded, RequestWrong
from flightmode.errors.node_reports import LeaderLacksWal
from flightmode.model.cluster.policy import Policy
from flightmode.model.monitoring.status import Status, StatusNode, StatusTerm
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.wal.lsn import Lsn
from flightmode.operations.checks.not_green_reasons import find_silent_leader


def require_term(status: Status) -> StatusTerm:
    """Return the current term.  Raises NotNeeded if there is none."""
    if status.state is None:
        raise NotNeeded("there is no cluster yet: nothing to fail over", hint="flightmode status")
    return status.state


def refuse_if_leader_alive(status: Status) -> None:
    """Raise NotNeeded if the leader is alive, or a standby will take over by itself."""
    state = require_term(status)
    leader = next(each for each in status.nodes if each.name == state.leader)
    # A standby with every commit takes over by itself in a moment, except during a pause.
    by_itself = state.mode == "sync" and state.paused_until_wall_s is None
    if status.writes is not None and (leader.heard or by_itself):
        ago = "" if leader.silent_s is None else f", last seen {humanize_duration(leader.silent_s)} ago"
        text = f"{status.writes} is the leader and is alive{ago}: use `flightmode switchover`, which loses nothing"
        raise NotNeeded(text)
    if status.writes not in (None, status.node) and find_silent_leader(status) is None:
        text = (
            f"{status.writes} is the leader and accepts writes: a standby follows it. Only its "
            "agent is silent: restart the agent. To promote another node anyway, first turn off "
            "the leader's machine"
        )
        raise NotNeeded(text, hint="flightmode explain FM662")


def choose_best_candidate(status: Status) -> str:
    """Return the best node to promote: one in the sync set, or else by timeline and WAL position.

    The positions are the last published ones.  Raises RequestWrong.
    """
    leader = require_term(status).leader
    nodes = [each for each in status.nodes if each.kind == "database" and each.name != leader and each.position]
    if not nodes:
        raise RequestWrong("no other node has reported its WAL position: choose a node with --to")

    def holds(node: StatusNode) -> tuple[bool, int, int]:
        return node.sync, node.timeline or 0, int(Lsn.parse(node.position or ""))

    return max(nodes, key=holds).name


def describe_waiting_leader(status: Status, *, drop_commits: bool, trust_backups: bool) -> str:
    """Describe what a failover to the leader does.  Raises RequestWrong unless it lacks WAL, and gets an answer."""
    leader = next(each for each in status.nodes if each.name == require_term(status).leader)
    if not (leader.problem or "").startswith(LeaderLacksWal.code):
        raise RequestWrong(f"{leader.name} is already the leader", hint="flightmode status")
    waits = f"{leader.name} is already the leader, and waits for commits that it can't get. {leader.problem}"
    if trust_backups:
        return f"{leader.problem}. With --trust-backups, the commits in the backups become part of your database."
    if not drop_commits:
        raise RequestWrong(f"{waits}. To give those commits up, add --drop-commits", hint=LeaderLacksWal.hint)
    return f"{waits}. With --drop-commits, those commits are lost."


def describe_data_loss(status: Status, target: str, policy: Policy, *, without_witness: bool) -> str:
    """Describe what a failover to `target` loses.  A node in the sync set loses nothing."""
    if status.store_reachable and target in require_term(status).sync:
        return f"{target} has every acknowledged commit: nothing is lost."
    leader, witness = require_term(status).leader, policy.wal_witness
    witness = None if without_witness else witness
    copies = " and ".join(filter(None, [witness, "the backups" if policy.backups else None]))
    if not copies:
        loses = f"loses every commit that the leader acknowledged after the position of {target}"
        return f"The cluster {loses}. {describe_unproven_death(leader)}"
    unproven = [] if witness is None else [describe_unproven_copy(leader, witness, is_awaited=policy.wait_for_witness)]
    asks = (
        f"{target} first asks {copies} for the commits that it lacks. The cluster loses those that are only on "
        f"{leader}, or on a copy that does not answer. It drops no later WAL without --drop-commits."
    )
    return " ".join([asks, *unproven, describe_unproven_death(leader)])
