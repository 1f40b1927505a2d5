"""The steps of a major upgrade that run beside the ordinary rules: checks, last work, tidying."""

from dataclasses import replace

from flightmode.decide.major_upgrade.follower import is_new_directory_expected
from flightmode.decide.major_upgrade.shared_rules import WAITS_S, build_step_action, local_upgrade_stage, may_try_step
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import View
from flightmode.model.postgres.major_upgrade import HOLDING, SWAPPED, MajorUpgradeRecord, UpgradePhase, UpgradeStepKind
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.postgres.upgrade_disk_state import UpgradeStage

# The delay before a failed step after the end is tried again. Nothing waits for these.
_AGAIN_S = 30.0
_UNUSED = (UpgradeStage.PREPARED, UpgradeStage.BUILDING, UpgradeStage.BUILT)


def add_background_step(view: View, decision: Decision) -> Decision:
    """Add the background step that is due, if any. While clients are held, look more often."""
    upgrade = None if view.store.state is None else view.store.state.upgrade
    if upgrade is None:
        return decision
    step = _due_step(view, upgrade)
    if step is not None:
        decision = replace(decision, actions=(*decision.actions, build_step_action(view, upgrade, step)))
    if upgrade.phase in HOLDING:
        decision = replace(decision, wake_s=min(decision.wake_s, WAITS_S))
    return decision


def _due_step(view: View, upgrade: MajorUpgradeRecord) -> UpgradeStepKind | None:
    stage = local_upgrade_stage(view)
    if upgrade.phase is UpgradePhase.PREPARING:
        takes_part = view.me.name in (upgrade.primary, upgrade.standby)
        runs = view.server.run in (PostgresRunState.PRIMARY, PostgresRunState.STANDBY)
        untried = view.major.job is None and view.major.step_result(UpgradeStepKind.PREPARE) is None
        return UpgradeStepKind.PREPARE if takes_part and runs and untried and stage is UpgradeStage.NONE else None
    if upgrade.phase is UpgradePhase.FAILED:
        return _next_rollback_step(view, upgrade)
    if upgrade.phase not in SWAPPED:
        return None
    if not is_new_directory_expected(view, upgrade):
        return _next_rollback_step(view, upgrade) if stage in (UpgradeStage.NONE, *_UNUSED) else None
    return _next_finishing_step(view, upgrade)


def _next_rollback_step(view: View, upgrade: MajorUpgradeRecord) -> UpgradeStepKind | None:
    job, stage = view.major.job, local_upgrade_stage(view)
    if job is not None:
        return None if job.kind == UpgradeStepKind.GO_BACK else UpgradeStepKind.CANCEL
    if stage in (None, UpgradeStage.NONE) or not may_try_step(view, UpgradeStepKind.GO_BACK, view.policy.job_retry_s):
        return None
    moves_data = view.me.name == upgrade.primary and stage is not UpgradeStage.PREPARED
    down = view.server.run in (PostgresRunState.STOPPED, PostgresRunState.ABSENT) and view.job is None
    return UpgradeStepKind.GO_BACK if down or not moves_data else None


def _next_finishing_step(view: View, upgrade: MajorUpgradeRecord) -> UpgradeStepKind | None:
    """A standby waits for the end: if it is promoted before, the last work is its own."""
    stage, done = local_upgrade_stage(view), upgrade.phase is UpgradePhase.DONE
    serves = view.server.run is PostgresRunState.PRIMARY and view.server.admits_clients
    if stage is UpgradeStage.SWITCHED and (serves or (done and view.server.run is PostgresRunState.STANDBY)):
        return UpgradeStepKind.FINISH if may_try_step(view, UpgradeStepKind.FINISH, _AGAIN_S) else None
    if stage is UpgradeStage.FINISHED and done and may_try_step(view, UpgradeStepKind.REMOVE_OLD, _AGAIN_S):
        return UpgradeStepKind.REMOVE_OLD
    return None
