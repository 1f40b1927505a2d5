"""Decides when there is no `state` key: the cluster is new, or etcd has lost its data.

Only the node named in flightmode.toml creates a cluster, and only if every other database node
reports that it has no data. An emptied etcd must never lead to a second cluster with empty or older
data (I2, I10).
"""

from flightmode.decide.builders import make_decision, recent_job_error
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.unusable_data import unusable_data_reason
from flightmode.errors import DataWithoutCluster
from flightmode.model.cluster.action import Initdb, SwapState
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.term_cause import TermCause, TermKind
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import PostgresRunState


def decide_bootstrap(view: View) -> Decision:
    """Create the cluster, or wait for the node that creates it."""
    if view.job is not None:
        why = f"waiting for the job: {view.job.kind}"
        return make_decision(view, "bootstrap: job", why)
    if view.policy.bootstrap != view.me.name:
        return make_decision(view, "bootstrap: wait", f"waiting for {view.policy.bootstrap} to create the cluster")
    others = [name for name in view.policy.database_nodes if name != view.me.name]
    unseen = [name for name in others if not is_member_fresh(view, name)]
    if unseen:
        why = f"every database node must be up to create the cluster: waiting for {', '.join(unseen)}"
        return make_decision(view, "bootstrap: wait", why, wake_s=0.1)
    holders = [name for name in others if not _has_no_data(view, name)]
    if holders:
        problem = DataWithoutCluster.with_code(f"etcd holds no cluster, but {', '.join(holders)} has or may have data")
        why = "etcd may have lost its data, so no new cluster is created; a person has to decide"
        return make_decision(view, "bootstrap: refuse", why, problem=problem)
    failed = recent_job_error(view, JobKind.INITDB)
    if failed is not None:
        return make_decision(view, "bootstrap: failed", "trying again shortly", problem=failed)
    if view.server.run is PostgresRunState.ABSENT:
        return make_decision(view, "bootstrap: initdb", "creating a new database", Initdb(), wake_s=0.05)
    return _create_cluster(view)


def _has_no_data(view: View, name: str) -> bool:
    """Whether the node found no data. A PostgreSQL that does not answer yet may have some."""
    member = view.store.find_member(name)
    return member is not None and member.run is PostgresRunState.ABSENT


def _create_cluster(view: View) -> Decision:
    data = view.server.data
    problem = unusable_data_reason(view, data)
    if data is None or problem is not None:
        return make_decision(view, "bootstrap: unusable data", "the data directory is unusable", problem=problem)
    known = (max(seen.member.term, seen.member.fence_term) for seen in view.store.members)
    term = max([view.fence.term, *known]) + 1
    why = "the database exists: recording this node as the leader of the first term"
    state = ClusterState(
        data.system_identifier,
        term,
        view.me.name,
        CommitMode.SOLO,
        (),
        1,
        "bootstrap",
        view.wall_s,
        ttl_s=view.policy.ttl_s,
        cause=TermCause(term, TermKind.BOOTSTRAP),
    )
    history = state.build_leader_change(data.position)
    return make_decision(view, "bootstrap: create", why, SwapState("create", 0, state, history), wake_s=0.02)
