"""What the rules of a major upgrade read from a view, and the decisions that they share."""

from dataclasses import replace

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.primary_permission import build_swap, cluster_state_of
from flightmode.model.cluster.action import SwapState, UpgradeStep
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import View
from flightmode.model.postgres.major_upgrade import MajorUpgradeRecord, UpgradePhase, UpgradeReport, UpgradeStepKind
from flightmode.model.postgres.upgrade_disk_state import UpgradeStage
from flightmode.model.wal.lsn import NOWHERE

WAITS_S = 0.1
"""The delay while another job or node works. Clients are held meanwhile."""


def local_upgrade_stage(view: View) -> UpgradeStage | None:
    """This node's stage; None: its disk can't be read."""
    return None if view.major.progress is None else view.major.progress.stage


def local_step_error(view: View) -> str | None:
    """Why a step of this upgrade failed here, if one did and has not succeeded since."""
    return next((each.error for each in view.major.results if each.error is not None), None)


def local_upgrade_report(view: View) -> UpgradeReport | None:
    """What this node's member record says about the upgrade."""
    state, stage = view.store.state, local_upgrade_stage(view)
    if state is None or state.upgrade is None or stage is None:
        return None
    error = local_step_error(view)
    return UpgradeReport(state.upgrade.id, stage, error and error[:1000])


def node_upgrade_report(view: View, upgrade: MajorUpgradeRecord, node: str) -> UpgradeReport | None:
    """What that node last said about this very upgrade."""
    member = view.store.find_member(node)
    report = None if member is None else member.upgrade
    return report if report is not None and report.id == upgrade.id else None


def upgrade_failure_reason(view: View, upgrade: MajorUpgradeRecord) -> str | None:
    """A step that failed on either node, or the missed deadline."""
    theirs, mine = node_upgrade_report(view, upgrade, upgrade.standby), local_step_error(view)
    if mine is not None:
        return f"on {view.me.name}: {mine[:1000]}"
    if theirs is not None and theirs.error is not None:
        return f"on {upgrade.standby}: {theirs.error}"
    if view.wall_s < upgrade.deadline_wall_s:
        return None
    if upgrade.phase is UpgradePhase.PREPARING:
        return "the checks did not end in time, or the standby did not catch up"
    return f"it did not end within {upgrade.within_s:g} s"


def may_try_step(view: View, step: UpgradeStepKind, again_s: float) -> bool:
    """Whether no step runs, and this one has not failed within `again_s`."""
    result = view.major.step_result(step)
    failed = result is not None and result.error is not None
    return view.major.job is None and not (result is not None and failed and view.now_s - result.ended_s < again_s)


def build_step_action(view: View, upgrade: MajorUpgradeRecord, step: UpgradeStepKind) -> UpgradeStep:
    """The action that takes this step."""
    return UpgradeStep(cluster_state_of(view).term, step, upgrade.new_major, upgrade.primary)


def build_upgrade_swap(view: View, upgrade: MajorUpgradeRecord, state: ClusterState | None = None) -> SwapState:
    """The swap that records this upgrade, and the rest of `state` with it."""
    return build_swap(view, "major upgrade", replace(state or cluster_state_of(view), upgrade=upgrade))


def abort_upgrade(view: View, upgrade: MajorUpgradeRecord, why: str, state: ClusterState | None = None) -> Decision:
    """End the upgrade on its primary. Call this only if pg_upgrade has not touched its data."""
    failed = replace(upgrade, phase=UpgradePhase.FAILED, why=why, stopped_at=NOWHERE, ended_wall_s=view.wall_s)
    told = f"giving up the upgrade, and keeping PostgreSQL {upgrade.old_major}: {why}"
    ended = build_upgrade_swap(view, failed, state)
    return make_decision(view, "major upgrade: give up", told, ended, wake_s=SOON_S)


def wait_during_upgrade(view: View, why: str, problem: str | None = None) -> Decision:
    """Do nothing for a moment, and keep the ordinary rules from acting."""
    return make_decision(view, "major upgrade: wait", why, wake_s=WAITS_S, problem=problem)
