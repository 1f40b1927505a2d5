"""Checks each decision against its view, independently of the rules that made it.

This is a second statement of the order in S2, S3 and S13, asserted on every decision in production and
in simulation. A failed assertion is a bug in our code. The agent then runs none of that decision's
actions.
"""

from dataclasses import replace

from flightmode.decide.duplicate_node_name import find_duplicate_machine, holds_term_here
from flightmode.model.cluster.action import (
    Admit,
    ExtendFence,
    LiftFence,
    Promote,
    SetSyncNames,
    StartPostgres,
    StopWaitingForWitness,
    SwapState,
    UpgradeStep,
    WaitForWitness,
)
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import View
from flightmode.model.postgres.major_upgrade import IN_BETWEEN, UpgradeStepKind
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.model.postgres.upgrade_disk_state import UpgradeStage


def check_invariants(view: View, decision: Decision) -> None:
    """Check the decision against the safety rules. Raises AssertionError if it breaks one."""
    swaps = [action for action in decision.actions if isinstance(action, SwapState)]
    assert len(swaps) <= 1, "more than one swap of the state in a decision"
    for swap in swaps:
        _check_swap(view, decision, swap)
    for action in decision.actions:
        _check_action(view, action)
        if isinstance(action, SwapState):
            # Later actions run only if this swap is confirmed, so check them against its state.
            view = replace(view, store=replace(view.store, state=action.state, in_doubt=None))


def _check_swap(view: View, decision: Decision, swap: SwapState) -> None:
    old, new = view.store.state, swap.state
    assert swap.expected_revision == view.store.state_revision, "a swap must be based on the state that was read"
    alone = find_duplicate_machine(view) is None
    assert alone or holds_term_here(view), "another machine has this name, and this one does not lead (I1)"
    if old is None:
        assert swap.purpose == "create" and new.mode is CommitMode.SOLO
        return
    assert new.renewal == old.renewal + 1, "every swap is a renewal"
    if new.system_identifier != old.system_identifier:
        _check_new_major(view, old, new)
    if new.leader == old.leader:
        assert new.term == old.term, "the term changes with the leader and only then (I4)"
        assert old.leader == view.me.name, "only the leader renews"
        assert old.given or not new.given, "only the previous leader can give a term (S7)"
    else:
        _check_change_of_leader(view, old, new)
    if new.mode is CommitMode.SYNC and new.sync != old.sync:
        _check_sync_set_addition(view, decision, new)


def _check_new_major(view: View, old: ClusterState, new: ClusterState) -> None:
    assert old.upgrade is not None and old.upgrade.phase in IN_BETWEEN, (
        "only an upgrade changes the system identifier (S12)"
    )
    assert new.leader == old.leader and view.server.run is PostgresRunState.PRIMARY
    standby = view.store.find_member(old.upgrade.standby)
    built = standby is not None and standby.upgrade and standby.upgrade.stage is UpgradeStage.BUILT
    assert built or not new.sync, "a standby stays promotable only with the new data (S12)"


def _check_change_of_leader(view: View, old: ClusterState, new: ClusterState) -> None:
    assert new.term == old.term + 1, "a term grows by exactly one (I1)"
    assert new.mode is CommitMode.SOLO and not new.sync, "a new leader starts in mode solo"
    if old.leader != view.me.name:
        assert not new.given, "only the previous leader can give a term (S7)"
    if new.leader == old.previous and old.mode is CommitMode.SOLO and new.leader == view.me.name:
        clean = view.server.data is not None and view.server.data.is_cleanly_shut_down
        forced = new.leader not in new.passed_over and old.leader in new.passed_over
        assert forced or (old.given and clean), "only an unaccepted term can be taken back (S7)"
    if new.leader == view.me.name:
        assert view.server.following is None and view.server.receiver is None, "detach first (S3)"


def _check_sync_set_addition(view: View, decision: Decision, new: ClusterState) -> None:
    assert view.policy.wal_witness not in new.sync, "the witness is never promotable (S13)"
    assert view.server.sync_names == new.sync, "commits must wait for a standby before it joins the sync set (S2)"
    assert view.server.sync_since is not None, "the wait must be proven before a standby is added (S2)"
    armed = not view.fence.lifted and view.fence.term == new.term
    arms = any(isinstance(action, ExtendFence) for action in decision.actions)
    assert armed or arms, "the fence has a deadline before anyone is promotable (S2)"


def _check_action(view: View, action: object) -> None:
    state = view.store.state
    between = state is not None and state.upgrade is not None and state.upgrade.phase in IN_BETWEEN
    match action:
        case Admit():
            assert not between, "no client reaches the new version before the swap (S12)"
        case UpgradeStep(step=UpgradeStepKind.UPGRADE):
            assert between, "the standby is the way back before pg_upgrade runs (S12)"
        case LiftFence():
            assert state is not None and state.mode is CommitMode.SOLO, "only mode solo has no deadline (I6)"
            assert view.store.in_doubt is None, "the outcome of a swap is still unknown (S1)"
        case SetSyncNames(names=()):
            assert state is not None and state.mode is CommitMode.SOLO, "recorded before cleared (S2)"
            assert view.store.in_doubt is None, "the outcome of a swap is still unknown (S1)"
        case WaitForWitness(witness=witness):
            assert view.policy.wait_for_witness and witness == view.policy.wal_witness, "nobody asked to wait (S13)"
            assert state is not None and state.mode is CommitMode.SOLO, "only mode solo waits for the witness (S13)"
            assert view.store.in_doubt is None, "the outcome of a swap is still unknown (S1)"
        case StopWaitingForWitness(witness=witness):
            assert witness not in view.policy.database_nodes, "only etcd ends the wait for a standby (S2)"
            solo = state is not None and state.mode is CommitMode.SOLO
            assert solo or view.fence.lifted, "a node that was removed may still be promotable (S2)"
        case Promote() | StartPostgres(role=PostgresRole.PRIMARY):
            assert state is not None and state.leader == view.me.name, "only the leader runs a primary (I1)"
            alone = find_duplicate_machine(view) is None
            assert alone or holds_term_here(view), "another machine has this name (I1)"
            assert state.handover is None, "a handover is still on offer"
            assert not state.given, "a given term must be accepted before a promotion (S7)"
            renewed = view.renewed is not None and view.renewed.term == state.term
            assert renewed or view.store.saw_term_begin, "the term is not confirmed"
        case _:
            pass
