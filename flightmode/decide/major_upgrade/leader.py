"""The leader's steps of a major upgrade (S12).

Once pg_upgrade has begun, this node's old directory never starts again. The old version then comes
back only by the standby's claim, or by a person's restore. That claim and the swap to the new
version compare with the same key, so at most one of them happens.
"""

from dataclasses import replace

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.major_upgrade import begin
from flightmode.decide.major_upgrade.shared_rules import (
    WAITS_S,
    abort_upgrade,
    build_step_action,
    build_upgrade_swap,
    local_upgrade_stage,
    may_try_step,
    node_upgrade_report,
    upgrade_failure_reason,
    wait_during_upgrade,
)
from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.operator_requests import build_planned_stop, find_request
from flightmode.decide.primary_permission import (
    build_renewal,
    cluster_state_of,
    is_state_confirmed,
    permission_deadline_s,
)
from flightmode.decide.sync_set import is_standby_alive
from flightmode.decide.unusable_data import unusable_data_reason
from flightmode.decide.yield_to_forced_failover import yield_to_forced_failover
from flightmode.errors import UpgradeStranded
from flightmode.model.cluster.action import KillRemnants, Prepare, StartPostgres
from flightmode.model.cluster.cluster_state import CommitMode, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import JobKind, JobResult, View
from flightmode.model.postgres.major_upgrade import (
    IN_BETWEEN,
    STANDBY_STARTS_S,
    MajorUpgradeRecord,
    UpgradePhase,
    UpgradeStepKind,
)
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.model.postgres.upgrade_disk_state import UpgradeStage

# How long after the deadline a standby may take to claim, before this node goes on alone.
_CLAIMS_S = 10.0


def decide_leader_upgrade(view: View) -> Decision | None:
    """The leader's next step of an upgrade; None: the ordinary rules decide."""
    request, upgrade = find_request(view, RequestKind.MAJOR_UPGRADE), cluster_state_of(view).upgrade
    if request is not None and request.expires_wall_s >= view.wall_s:
        return begin.handle_upgrade_request(view, request)
    if upgrade is None:
        return None
    if upgrade.phase is UpgradePhase.PREPARING:
        return begin.await_preparation(view, upgrade)
    if upgrade.phase is UpgradePhase.STOPPING:
        return _stop_old_version(_clear_crash_memory(view), upgrade)
    if upgrade.phase in IN_BETWEEN:
        return _decide_between_versions(_clear_crash_memory(view), upgrade)
    if upgrade.phase is UpgradePhase.STARTING:
        return _await_standby_start(view, upgrade)
    return _finish_upgrade(view, upgrade) if upgrade.phase is UpgradePhase.FINISHING else None


def yield_if_stranded(view: View) -> Decision | None:
    """Make way for a forced failover to a third node, if neither version can start here."""
    upgrade = cluster_state_of(view).upgrade
    returns = upgrade is not None and upgrade.phase is UpgradePhase.RETURNING
    if not returns or local_upgrade_stage(view) not in (UpgradeStage.NONE, UpgradeStage.BUILDING):
        return None
    return yield_to_forced_failover(view, "pg_upgrade did not finish")


def _clear_crash_memory(view: View) -> View:
    """PostgreSQL is down on purpose. If the upgrade is given up, it starts here again."""
    return replace(view, memory=replace(view.memory, crashed=False))


def _job_result_in_upgrade(view: View, kind: str) -> JobResult | None:
    """The result of an ordinary job, if it ended during this upgrade."""
    result = view.job_result(kind)
    return result if result is not None and result.ended_s >= view.major.since_s else None


# ------------------------------------------------------------------ the old primary stops


def _stop_old_version(view: View, upgrade: MajorUpgradeRecord) -> Decision:
    if view.job is not None and view.wall_s < upgrade.deadline_wall_s:
        return wait_during_upgrade(view, f"clients are held; waiting for the job: {view.job.kind}")
    stop, data = _job_result_in_upgrade(view, JobKind.STOP), view.server.data
    why = upgrade_failure_reason(view, upgrade) or (None if stop is None else stop.error)
    if why is not None:
        return abort_upgrade(view, upgrade, why)
    if stop is None and view.server.run is PostgresRunState.PRIMARY:
        action = replace(build_planned_stop(view), notes_slots=True)
        why = "stopping PostgreSQL for the upgrade"
        return make_decision(view, "major upgrade: stop", why, action, wake_s=WAITS_S)
    down = stop is not None and view.server.run is PostgresRunState.STOPPED
    if stop is None or not down or data is None or data.control_state != "shut down":
        return abort_upgrade(view, upgrade, "PostgreSQL did not stop cleanly")
    member = view.store.find_member(upgrade.standby)
    late = view.now_s - stop.ended_s > view.policy.switchover_patience_s
    if member is None or late or not is_member_fresh(view, upgrade.standby):
        return abort_upgrade(view, upgrade, f"{upgrade.standby} did not replay the last WAL in time")
    if member.run is not PostgresRunState.STANDBY or member.replayed <= data.position:
        return wait_during_upgrade(view, f"waiting until {member.name} has replayed all WAL, to {data.position}")
    at_end = replace(upgrade, stopped_at=data.position, stopped_timeline=data.timeline)
    stopped = build_upgrade_swap(view, replace(at_end, phase=UpgradePhase.UPGRADING))
    why = f"{member.name} holds everything, and is the way back from now on"
    return make_decision(view, "major upgrade: stopped", why, stopped, wake_s=SOON_S)


# ------------------------------------------------------------------ between the versions


def _decide_between_versions(view: View, upgrade: MajorUpgradeRecord) -> Decision:
    returns, lost = upgrade.phase is UpgradePhase.RETURNING, _is_standby_lost(view, upgrade)
    why = upgrade.why if returns else upgrade_failure_reason(view, upgrade) or _unreported_failure(view, upgrade)
    if local_upgrade_stage(view) is UpgradeStage.PREPARED and view.major.job is None:
        if why is not None or not is_member_fresh(view, upgrade.standby):
            return abort_upgrade(view, upgrade, why or f"{upgrade.standby} is silent")
    elif why is not None and not returns:
        back = build_upgrade_swap(view, replace(upgrade, phase=UpgradePhase.RETURNING, why=why))
        told = f"{why}: inviting {upgrade.standby} to lead with PostgreSQL {upgrade.old_major}"
        return make_decision(view, "major upgrade: return", told, back, wake_s=SOON_S)
    if returns and not lost:
        return wait_during_upgrade(view, f"waiting for {upgrade.standby} to take over with the old version")
    if returns and _is_data_restored(view, upgrade):
        return _end_with_restored_data(view, upgrade)
    unready = _bring_up_new_primary(view, upgrade)
    if unready is not None:
        return unready
    theirs = node_upgrade_report(view, upgrade, upgrade.standby)
    if upgrade.phase is UpgradePhase.COPYING and theirs is not None and theirs.stage is UpgradeStage.BUILT:
        return _commit_new_version(view, upgrade, with_standby=True)
    if lost:
        return _commit_new_version(view, upgrade, with_standby=False)
    if upgrade.phase is UpgradePhase.COPYING:
        return wait_during_upgrade(view, f"waiting until {upgrade.standby} has built its new directory")
    copying = build_upgrade_swap(view, replace(upgrade, phase=UpgradePhase.COPYING))
    why = f"PostgreSQL {upgrade.new_major} runs, closed to clients: {upgrade.standby} may copy"
    return make_decision(view, "major upgrade: copy", why, copying, wake_s=SOON_S)


def _is_standby_lost(view: View, upgrade: MajorUpgradeRecord) -> bool:
    """Whether the way back is gone. The new directory has every commit too, and then must serve."""
    overdue = upgrade.phase is UpgradePhase.RETURNING and view.wall_s > upgrade.deadline_wall_s + _CLAIMS_S
    return overdue or _is_standby_silent(view, upgrade)


def _is_standby_silent(view: View, upgrade: MajorUpgradeRecord) -> bool:
    store = view.store
    seen = next((each for each in store.members if each.member.name == upgrade.standby), None)
    heard_s = max(store.answers_since_s, -1e9 if seen is None else seen.changed_s)
    return view.now_s - heard_s > view.policy.ttl_s


def _is_data_restored(view: View, upgrade: MajorUpgradeRecord) -> bool:
    """Whether a person has put a restored directory in the place of all that pg_upgrade touched.

    The upgrade's own files must be gone too: their removal would set the data directory aside.
    """
    data = view.server.data
    if (
        data is None
        or unusable_data_reason(view, data) is not None
        or local_upgrade_stage(view) is not UpgradeStage.NONE
    ):
        return False
    return 0 < upgrade.stopped_timeline < data.timeline


def _end_with_restored_data(view: View, upgrade: MajorUpgradeRecord) -> Decision:
    """End the upgrade, alone. The other nodes may hold later commits, so they are passed over."""
    state, standby = cluster_state_of(view), view.store.find_member(upgrade.standby)
    if standby is not None and standby.run is not PostgresRunState.ABSENT and not _is_standby_silent(view, upgrade):
        why = f"{standby.name} is back, and may have more commits than the restored data"
        return wait_during_upgrade(view, why, UpgradeStranded.with_code(why))
    others = {*state.passed_over, *state.sync, *view.policy.database_nodes} - {view.me.name}
    alone = replace(state, mode=CommitMode.SOLO, sync=(), passed_over=tuple(sorted(others)))
    why = f"{upgrade.why}; then a person restored the backups"
    return abort_upgrade(view, replace(upgrade, may_lack_commits=True), why, alone)


def _unreported_failure(view: View, upgrade: MajorUpgradeRecord) -> str | None:
    """A failure on this node that no step has reported."""
    if view.job is not None or view.major.job is not None:
        return None
    if local_upgrade_stage(view) in (UpgradeStage.NONE, UpgradeStage.BUILDING):
        return f"pg_upgrade was interrupted on {view.me.name}"
    start, prepare = (_job_result_in_upgrade(view, JobKind.START), _job_result_in_upgrade(view, JobKind.PREPARE))
    if start is not None and view.server.run is PostgresRunState.STOPPED:
        said = start.error or view.server.last_words or "it exited"
        return f"PostgreSQL {upgrade.new_major} does not run on {view.me.name}: {said}"
    return None if prepare is None else prepare.error


def _bring_up_new_primary(view: View, upgrade: MajorUpgradeRecord) -> Decision | None:
    """The next step until the new version runs here, closed to clients; None: it does."""
    job, stage, term = (view.major.job or view.job, local_upgrade_stage(view), cluster_state_of(view).term)
    if job is not None:
        return wait_during_upgrade(view, f"clients are held; waiting for the job: {job.kind}")
    if stage is UpgradeStage.PREPARED:
        return _run_upgrade_step(view, upgrade, UpgradeStepKind.UPGRADE)
    if stage is UpgradeStage.BUILT:
        return _run_upgrade_step(view, upgrade, UpgradeStepKind.SWITCH)
    if stage is not UpgradeStage.SWITCHED:
        why = f"the upgrade failed here, and only {upgrade.standby} can bring the old version back"
        problem = UpgradeStranded.with_code(why) if upgrade.phase is UpgradePhase.RETURNING else None
        return wait_during_upgrade(view, why, problem)
    if view.server.run is PostgresRunState.STOPPED:
        return _start_new_version(view, upgrade)
    if view.server.run is PostgresRunState.DYING and view.fence.reachable:
        why = "PostgreSQL is dead, but some of its processes remain: killing them"
        return make_decision(view, "major upgrade: remnants", why, KillRemnants(term), wake_s=SOON_S)
    if view.server.run is not PostgresRunState.PRIMARY:
        return wait_during_upgrade(view, f"waiting for PostgreSQL {upgrade.new_major} to come up")
    if not view.server.prepared:
        slots = tuple(name for name in view.policy.database_nodes if name != view.me.name)
        why = "making sure that Flightmode's roles and a slot for each standby exist"
        return make_decision(view, "major upgrade: prepare", why, Prepare(term, slots), wake_s=WAITS_S)
    carried = view.major.step_result(UpgradeStepKind.CARRY_OVER)
    if carried is None or carried.error is not None:
        return _run_upgrade_step(view, upgrade, UpgradeStepKind.CARRY_OVER)
    return None


def _run_upgrade_step(view: View, upgrade: MajorUpgradeRecord, step: UpgradeStepKind) -> Decision:
    if not may_try_step(view, step, view.policy.job_retry_s):
        return wait_during_upgrade(view, f"the step `{step}` failed; trying again shortly")
    why = f"clients are held; the next step is: {step}"
    return make_decision(view, f"major upgrade: {step}", why, build_step_action(view, upgrade, step), wake_s=WAITS_S)


def _start_new_version(view: View, upgrade: MajorUpgradeRecord) -> Decision:
    start, end_s = _job_result_in_upgrade(view, JobKind.START), permission_deadline_s(view)
    if start is not None and view.now_s - start.ended_s < view.policy.job_retry_s:
        return wait_during_upgrade(view, f"PostgreSQL {upgrade.new_major} did not start; trying again shortly")
    if not is_state_confirmed(view) or end_s is None or end_s - view.now_s < 1.0:
        return make_decision(view, "leading: confirm", "confirming the term", build_renewal(view), wake_s=SOON_S)
    action = StartPostgres(PostgresRole.PRIMARY, cluster_state_of(view).term, end_s, following=None)
    why = f"starting PostgreSQL {upgrade.new_major}, closed to clients"
    return make_decision(view, "major upgrade: start", why, action, wake_s=SOON_S)


def _commit_new_version(view: View, upgrade: MajorUpgradeRecord, *, with_standby: bool) -> Decision:
    """The point of no return. A standby stays promotable only with its new directory."""
    assert view.server.data is not None
    identifier = view.server.data.system_identifier
    state = replace(cluster_state_of(view), system_identifier=identifier, timeline=0, skips=())
    if not with_standby:
        state = replace(state, mode=CommitMode.SOLO, sync=())
    swapped = replace(
        upgrade,
        phase=UpgradePhase.STARTING,
        new_identifier=identifier,
        standby_built=with_standby,
        swapped_wall_s=view.wall_s,
        why="" if with_standby else f"{upgrade.standby} was lost meanwhile, and needs a new copy",
    )
    why = f"the cluster runs PostgreSQL {upgrade.new_major} from now on"
    return make_decision(view, "major upgrade: swap", why, build_upgrade_swap(view, swapped, state), wake_s=SOON_S)


# ------------------------------------------------------------------ after the swap


def _await_standby_start(view: View, upgrade: MajorUpgradeRecord) -> Decision | None:
    """Give the standby the time to start. S8 then admits clients once commits wait for it."""
    if view.server.run is not PostgresRunState.PRIMARY or not is_state_confirmed(view):
        return None
    if view.server.admits_clients:
        released = replace(upgrade, phase=UpgradePhase.FINISHING, released_wall_s=view.wall_s)
        why = f"PostgreSQL {upgrade.new_major} serves clients"
        return make_decision(view, "major upgrade: serve", why, build_upgrade_swap(view, released), wake_s=SOON_S)
    name, theirs = upgrade.standby, node_upgrade_report(view, upgrade, upgrade.standby)
    comes = theirs is not None and theirs.error is None and is_member_fresh(view, name)
    early = view.wall_s < (upgrade.swapped_wall_s or 0.0) + STANDBY_STARTS_S
    if name in cluster_state_of(view).sync and comes and early and not is_standby_alive(view, name):
        return wait_during_upgrade(view, f"clients are held until {name} streams from the new version")
    return None


def _finish_upgrade(view: View, upgrade: MajorUpgradeRecord) -> Decision | None:
    """End the upgrade when the last step has run. If it failed, the background repeats it."""
    result = view.major.step_result(UpgradeStepKind.FINISH)
    if local_upgrade_stage(view) in (None, UpgradeStage.SWITCHED) and result is None:
        return None
    if view.server.run is not PostgresRunState.PRIMARY:
        return None
    left = () if view.major.progress is None else view.major.progress.warnings
    why = "; ".join(filter(None, (upgrade.why, None if result is None else result.error, *left)))[:1000]
    done = replace(upgrade, phase=UpgradePhase.DONE, why=why, ended_wall_s=view.wall_s)
    told = f"the upgrade to PostgreSQL {upgrade.new_major} is complete"
    return make_decision(view, "major upgrade: done", told, build_upgrade_swap(view, done), wake_s=SOON_S)
