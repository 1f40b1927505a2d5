"""Chooses the rules for the node's situation, and returns their decision."""

from typing import assert_never

from flightmode.decide.bootstrap import decide_bootstrap
from flightmode.decide.detect_restored_etcd import report_outdated_state
from flightmode.decide.duplicate_node_name import decide_to_stay_idle, report_duplicate_name
from flightmode.decide.etcd_outage import decide_without_etcd
from flightmode.decide.follower import decide_as_follower
from flightmode.decide.invariants import check_invariants
from flightmode.decide.leader import decide_as_leader
from flightmode.decide.major_upgrade.background_steps import add_background_step
from flightmode.decide.member_record import add_publish_if_due
from flightmode.decide.recovery.answer_survey import add_wal_end_job
from flightmode.decide.situation import NodeSituation, classify_situation
from flightmode.decide.update_memory import refresh_memory
from flightmode.decide.witness import decide_as_witness
from flightmode.decide.witness_wait import add_witness_step
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import View


def decide(view: View) -> Decision:
    """Decide what this node does now, and why. An AssertionError always means a bug in our code."""
    view = refresh_memory(view)
    match classify_situation(view):
        case NodeSituation.ISOLATION:
            decision = decide_without_etcd(view)
        case NodeSituation.OBSERVING:
            decision = decide_as_witness(view)
        case NodeSituation.NAMESAKE:
            decision = decide_to_stay_idle(view)
        case NodeSituation.BOOTSTRAP:
            decision = decide_bootstrap(view)
        case NodeSituation.SUPERSEDED:
            decision = report_outdated_state(view)
        case NodeSituation.LEADING:
            decision = add_background_step(view, decide_as_leader(view))
        case NodeSituation.FOLLOWING:
            decision = add_background_step(view, add_wal_end_job(view, decide_as_follower(view)))
        case never:
            assert_never(never)
    decision = add_publish_if_due(view, report_duplicate_name(view, add_witness_step(view, decision)))
    check_invariants(view, decision)
    return decision
