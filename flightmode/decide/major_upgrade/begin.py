"""The leader accepts a major upgrade, and begins the hold once both nodes are prepared."""

from dataclasses import replace

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.major_upgrade.shared_rules import (
    abort_upgrade,
    build_upgrade_swap,
    local_upgrade_stage,
    node_upgrade_report,
    upgrade_failure_reason,
)
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.decide.successor import find_successor
from flightmode.decide.switchover_lag import describe_target_lag, measure_target_speed
from flightmode.decide.sync_set import is_standby_alive, next_sync_set_step
from flightmode.model.cluster.action import Checkpoint, FinishRequest
from flightmode.model.cluster.cluster_state import ClusterRequest, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.member import NodeKind
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.major_upgrade import ENDED, MajorUpgradeRecord, UpgradePhase
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.postgres.upgrade_disk_state import UpgradeStage

# After this long, checkpoint again: the writes since the last checkpoint would slow down the stop.
_STALE_S = 15.0


def handle_upgrade_request(view: View, request: ClusterRequest) -> Decision:
    """Begin the upgrade or refuse it. Either way the request ends, and the record takes over."""
    state = cluster_state_of(view)
    begun = FinishRequest(request, True, f"the upgrade to PostgreSQL {request.major} has begun")
    if state.upgrade is not None and state.upgrade.id == request.id:
        return make_decision(view, "major upgrade: begin", begun.why, begun, wake_s=SOON_S)
    why = upgrade_refusal_reason(view, request.major)
    if why is not None:
        refused = FinishRequest(request, False, why)
        return make_decision(view, "major upgrade: refused", why, refused, wake_s=SOON_S)
    upgrade = MajorUpgradeRecord(
        id=request.id,
        asked_by=request.asked_by,
        phase=UpgradePhase.PREPARING,
        term=state.term,
        primary=view.me.name,
        standby=state.sync[0],
        old_major=state.postgres_major(view.policy.pg_major),
        new_major=request.major,
        old_identifier=state.system_identifier,
        within_s=request.within_s,
        began_wall_s=view.wall_s,
    )
    why = f"{request.asked_by} asked for PostgreSQL {request.major}: checking first"
    return make_decision(view, "major upgrade: begin", why, build_upgrade_swap(view, upgrade), begun, wake_s=SOON_S)


def upgrade_refusal_reason(view: View, major: int) -> str | None:
    """Why the leader can't begin an upgrade to this major now; None: it can."""
    state = cluster_state_of(view)
    now = state.postgres_major(view.policy.pg_major)
    if state.upgrade is not None and state.upgrade.phase not in ENDED:
        return f"an upgrade to PostgreSQL {state.upgrade.new_major} is still running"
    if major <= now:
        return f"the cluster runs PostgreSQL {now}, and {major} is not newer"
    disturbed = _conflicting_request(view)
    if disturbed is not None:
        return disturbed
    if view.server.run is not PostgresRunState.PRIMARY or not view.server.admits_clients:
        return f"{view.me.name} leads, but does not serve clients"
    if find_successor(view) is None:
        return "no standby could take over now; `flightmode status` shows why"
    return next(filter(None, (_node_obstacle(view, node.name) for node in view.policy.nodes)), None)


def _conflicting_request(view: View) -> str | None:
    """What a person has asked for that does not go together with an upgrade."""
    if cluster_state_of(view).pause is not None:
        return "the cluster is paused; run `flightmode resume` first"
    harmless = (RequestKind.MAJOR_UPGRADE, RequestKind.RELOAD, RequestKind.RESUME)
    other = next((each for each in view.store.requests if each.kind not in harmless), None)
    return None if other is None else f"{other.asked_by} has asked for a {other.kind}"


def _node_obstacle(view: View, name: str) -> str | None:
    """Why this node prevents an upgrade. An older release would drop the record with any swap."""
    member, last = view.store.find_member(name), cluster_state_of(view).upgrade
    if member is None or not is_member_fresh(view, name):
        return f"the agent of {name} is silent"
    if member.version != view.version:
        return (
            f"{name} runs Flightmode {member.version} and {view.me.name} runs {view.version}; "
            "run `flightmode upgrade` first"
        )
    if member.kind is NodeKind.WITNESS:
        return None
    if name != view.me.name and not member.streaming:
        return f"{name} does not stream from the primary"
    if last is None:
        return None
    report = node_upgrade_report(view, last, name)
    if report is None or report.stage is not UpgradeStage.NONE:
        error = "" if report is None or report.error is None else f": {report.error}"
        return f"{name} has not cleared away the last upgrade yet{error}"
    return None


def await_preparation(view: View, upgrade: MajorUpgradeRecord) -> Decision | None:
    """Wait for both nodes' checks, for a checkpoint and for the standby. Writes continue."""
    state = cluster_state_of(view)
    why = upgrade_failure_reason(view, upgrade) or _conflicting_request(view)
    if why is None and state.sync != (upgrade.standby,):
        why = f"{upgrade.standby} no longer holds every commit"
    if why is None and view.server.run in (PostgresRunState.STOPPED, PostgresRunState.DYING, PostgresRunState.ABSENT):
        why = f"PostgreSQL went down on {view.me.name}"
    if why is not None:
        return abort_upgrade(view, upgrade, why)
    if not _are_both_nodes_ready(view, upgrade):
        return None
    result = view.job_result(JobKind.CHECKPOINT)
    if result is None or view.now_s - result.ended_s > _STALE_S:
        why = "writing a checkpoint first, to keep the interruption short; writes continue"
        return make_decision(view, "major upgrade: checkpoint", why, Checkpoint(state.term))
    if result.error is not None:
        return abort_upgrade(view, upgrade, result.error)
    view = measure_target_speed(view, upgrade.standby)
    lacks = describe_target_lag(view, upgrade.standby)
    if lacks is not None:
        why = f"{lacks}: waiting until it has nearly caught up; writes continue"
        return make_decision(view, "major upgrade: catch up", why, wake_s=0.1)
    held = build_upgrade_swap(view, replace(upgrade, phase=UpgradePhase.STOPPING, held_wall_s=view.wall_s))
    why = "both nodes are prepared: the proxies hold clients from now on"
    memory = replace(view.memory, pace=None)
    return make_decision(view, "major upgrade: hold", why, held, memory=memory, wake_s=SOON_S)


def _are_both_nodes_ready(view: View, upgrade: MajorUpgradeRecord) -> bool:
    """Whether both nodes are prepared, and the ordinary rules have nothing to do."""
    theirs = node_upgrade_report(view, upgrade, upgrade.standby)
    prepared = local_upgrade_stage(view) is UpgradeStage.PREPARED and theirs and theirs.stage is UpgradeStage.PREPARED
    serves = view.server.run is PostgresRunState.PRIMARY and view.server.admits_clients
    idle = view.job is None and view.major.job is None and cluster_state_of(view).handover is None
    follows = find_successor(view) is not None and is_standby_alive(view, upgrade.standby)
    return bool(prepared) and serves and idle and follows and next_sync_set_step(view) is None
