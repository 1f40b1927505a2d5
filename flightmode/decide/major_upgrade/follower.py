"""The steps of a major upgrade on a database node that does not lead (S12)."""

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.election import claim_while_stopped, decide_election, forced_claim_reason
from flightmode.decide.major_upgrade.shared_rules import (
    WAITS_S,
    build_step_action,
    local_step_error,
    local_upgrade_stage,
    may_try_step,
    wait_during_upgrade,
)
from flightmode.decide.operator_requests import build_planned_stop
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.decide.unusable_data import is_pre_upgrade_data
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import View
from flightmode.model.postgres.major_upgrade import (
    IN_BETWEEN,
    SWAPPED,
    MajorUpgradeRecord,
    UpgradePhase,
    UpgradeStepKind,
)
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.postgres.upgrade_disk_state import UpgradeStage

_DOWN = (PostgresRunState.STOPPED, PostgresRunState.ABSENT)


def decide_follower_upgrade(view: View) -> Decision | None:
    """This node's next step of an upgrade; None: the ordinary rules decide."""
    upgrade = cluster_state_of(view).upgrade
    if upgrade is None or view.server.run is PostgresRunState.DYING:
        return None
    if upgrade.phase in IN_BETWEEN and view.me.name == upgrade.standby:
        return _upgrade_standby(view, upgrade)
    if upgrade.phase in IN_BETWEEN and forced_claim_reason(view) is None:
        # The leader's record describes a server that may never serve: don't rejoin it.
        return wait_during_upgrade(view, f"{upgrade.primary} and {upgrade.standby} are being upgraded")
    if upgrade.phase in SWAPPED:
        return _switch_to_new_directory(view, upgrade)
    if upgrade.phase is UpgradePhase.FAILED and view.me.name == upgrade.primary:
        return _protect_old_primary_data(view, upgrade)
    return None


def _upgrade_standby(view: View, upgrade: MajorUpgradeRecord) -> Decision:
    """Stop, and build the new directory. The old one starts again only after a claim.

    So the files that the new directory shares with it can't change while the swap is possible.
    """
    if view.server.run not in _DOWN:
        claim = decide_election(view)
        return claim or _stop_postgres(view, "the standby has replayed everything: stopping it")
    claim = claim_while_stopped(view)
    if claim is not None:
        return claim
    untried = view.major.job is None and view.major.step_result(UpgradeStepKind.BUILD_STANDBY) is None
    wanted = upgrade.phase is UpgradePhase.COPYING and local_upgrade_stage(view) is not UpgradeStage.BUILT
    if wanted and untried and view.job is None:
        why = f"building the directory of PostgreSQL {upgrade.new_major} beside the old one"
        build = build_step_action(view, upgrade, UpgradeStepKind.BUILD_STANDBY)
        return make_decision(view, "major upgrade: build", why, build, wake_s=WAITS_S)
    return wait_during_upgrade(view, f"{upgrade.primary} is upgrading; this node keeps the old version's data")


def _stop_postgres(view: View, why: str) -> Decision:
    if view.job is not None:
        return wait_during_upgrade(view, f"waiting for the job: {view.job.kind}")
    return make_decision(view, "major upgrade: stop", why, build_planned_stop(view), wake_s=SOON_S)


def _switch_to_new_directory(view: View, upgrade: MajorUpgradeRecord) -> Decision | None:
    """Move to the new directory if the swap counted on it. Any other old data needs a copy."""
    stage, job = local_upgrade_stage(view), view.major.job
    if job is not None and job.kind == UpgradeStepKind.SWITCH:
        return wait_during_upgrade(view, "making the new directory the data directory")
    if stage is UpgradeStage.BUILT and is_new_directory_expected(view, upgrade) and view.server.run in _DOWN:
        if not may_try_step(view, UpgradeStepKind.SWITCH, view.policy.job_retry_s):
            why = "the new directory could not be put in place; trying again shortly"
            return wait_during_upgrade(view, why, local_step_error(view))
        why = f"the cluster runs PostgreSQL {upgrade.new_major}: switching to the new directory"
        switch = build_step_action(view, upgrade, UpgradeStepKind.SWITCH)
        return make_decision(view, "major upgrade: switch", why, switch, wake_s=SOON_S)
    if not is_pre_upgrade_data(view, view.server.data):
        return None
    if view.server.run not in _DOWN:
        return _stop_postgres(view, f"the cluster runs PostgreSQL {upgrade.new_major}: stopping the old one")
    if stage is not UpgradeStage.NONE or job is not None:
        return wait_during_upgrade(view, "removing the unused new directory; then this node gets a copy")
    return None


def is_new_directory_expected(view: View, upgrade: MajorUpgradeRecord) -> bool:
    """Whether the swap counted on this node's new directory."""
    mine = view.me.name
    return mine == upgrade.primary or (mine == upgrade.standby and upgrade.standby_built)


def _protect_old_primary_data(view: View, upgrade: MajorUpgradeRecord) -> Decision | None:
    """Keep the ordinary rules away from files that pg_upgrade may have linked."""
    job, untouched = (view.major.job, local_upgrade_stage(view) in (UpgradeStage.NONE, UpgradeStage.PREPARED))
    if not upgrade.stopped_at or view.server.run not in _DOWN or (untouched and job is None):
        return None
    return wait_during_upgrade(view, "the upgrade failed: setting both directories aside, to get a new copy")
