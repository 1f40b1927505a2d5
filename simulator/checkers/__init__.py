"""The checkers, which search a run's history for broken invariants.  One file per invariant.

They know nothing of the simulator and trust no node's claims.  They use only what etcd applied,
what PostgreSQL had on disk, and what clients were told.
"""

from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import Checker, Violation
from simulator.checkers.guards import crashes_do_not_go_round, no_primary_is_killed_in_vain
from simulator.checkers.no_exceptions import nothing_of_ours_breaks
from simulator.checkers.no_false_failover import the_ttl_is_waited_for, two_have_missed_who_is_lost
from simulator.checkers.nothing_lost import nothing_acknowledged_is_lost
from simulator.checkers.old_primary_stops import who_is_replaced_stops
from simulator.checkers.one_fault import an_outage_is_bounded
from simulator.checkers.one_holder import one_holder_per_term
from simulator.checkers.one_key import one_key_one_swap
from simulator.checkers.only_copy_kept import no_copy_is_thrown_away
from simulator.checkers.paused import a_pause_is_kept
from simulator.checkers.permission import permission_ends_in_time
from simulator.checkers.promises import a_promise_is_kept
from simulator.checkers.promotable import only_the_promotable_lead
from simulator.checkers.reachable_copies import no_reachable_commit_is_dropped
from simulator.checkers.recovers import it_recovers
from simulator.checkers.requests_answered import a_copy_that_is_called_done_was_made, who_asks_is_answered
from simulator.checkers.solo_not_fenced import who_is_alone_is_not_fenced
from simulator.checkers.stable_primary import nothing_happens_by_itself, who_is_well_is_not_fenced
from simulator.checkers.stop_announced import a_stop_is_said_before
from simulator.checkers.switchover import (
    a_switchover_happens,
    a_switchover_loses_nothing,
    the_last_of_the_wal_is_sent,
    writes_stop_for_who_is_near,
)
from simulator.checkers.timeline_used_once import a_timeline_is_used_once
from simulator.checkers.witness import (
    awaited_witness_has_commits,
    completion_loses_nothing,
    sync_mode_ignores_witness,
    two_disks_hold_commits,
    witness_keeps_unstored_commits,
)
from simulator.history import History

ALL: tuple[Checker, ...] = (
    one_holder_per_term,
    nothing_acknowledged_is_lost,
    one_key_one_swap,
    only_the_promotable_lead,
    who_is_alone_is_not_fenced,
    a_pause_is_kept,
    permission_ends_in_time,
    who_is_replaced_stops,
    two_have_missed_who_is_lost,
    the_ttl_is_waited_for,
    a_promise_is_kept,
    a_switchover_loses_nothing,
    a_switchover_happens,
    writes_stop_for_who_is_near,
    the_last_of_the_wal_is_sent,
    a_stop_is_said_before,
    who_asks_is_answered,
    a_copy_that_is_called_done_was_made,
    crashes_do_not_go_round,
    no_primary_is_killed_in_vain,
    it_recovers,
    an_outage_is_bounded,
    who_is_well_is_not_fenced,
    nothing_happens_by_itself,
    no_copy_is_thrown_away,
    a_timeline_is_used_once,
    sync_mode_ignores_witness,
    awaited_witness_has_commits,
    witness_keeps_unstored_commits,
    two_disks_hold_commits,
    completion_loses_nothing,
    no_reachable_commit_is_dropped,
    nothing_of_ours_breaks,
)


def judge(history: History, policy: Policy) -> list[Violation]:
    """Everything that was broken, in the order of time."""
    found = [violation for check in ALL for violation in check(history, policy)]
    return sorted(found, key=lambda violation: violation.at_s)


__all__ = ["ALL", "Violation", "judge"]
