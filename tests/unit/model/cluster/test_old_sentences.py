"""A field decides.  A sentence counts only in a record that lacks the field."""

from dataclasses import replace

import pytest

from flightmode.model.cluster.cluster_state import ClusterState, CommitMode, read_term_cause
from flightmode.model.cluster.old_sentences import says_customers_are_fine
from flightmode.model.cluster.term_cause import TermCause, TermKind
from flightmode.model.monitoring.history_feed_messages import term_start_event
from flightmode.parts.history.recorder.schema import event_to_row, row_to_event
from flightmode.store import codec

LOST = TermCause(4, TermKind.HOST_LOST, 1.6)
STATE = ClusterState("1", 4, "fra", CommitMode.SOLO, (), 0, "switchover", 0.0, "ams", cause=LOST)


@pytest.mark.parametrize("cause", [LOST, TermCause(4, "of a newer version")])
def test_the_cause_reaches_each_reader_whatever_the_reason_says(cause: TermCause) -> None:
    change = codec.load(ClusterState, codec.dump(replace(STATE, cause=cause))).build_leader_change(None)
    assert read_term_cause(codec.to_data(change)) == cause
    assert row_to_event(event_to_row(term_start_event(change))).term_cause == cause


@pytest.mark.parametrize(
    ("reason", "kind"),
    [
        ("switchover asked for by ada", TermKind.SWITCHOVER),
        ("switchover asked for by ams, whose disk is full", TermKind.FULL_DISK),
        ("switchover-bot accepted a loss of data", TermKind.FORCED),
        ("ams has booted, and fra has the longest history", TermKind.LONGEST_HISTORY),
        ("fra could not be promoted", TermKind.RETURNED),
        ("something else", TermKind.UNKNOWN),
    ],
)
def test_the_reason_counts_if_a_swap_has_dropped_the_cause_or_carried_it_over(reason: str, kind: TermKind) -> None:
    assert replace(STATE, reason=reason, cause=None).term_cause == TermCause(4, kind)
    assert replace(STATE, reason=reason, term=5).term_cause == TermCause(5, kind)


def test_an_alert_s_field_overrules_its_sentence() -> None:
    assert says_customers_are_fine("Your customers are served.")
    assert says_customers_are_fine("All is well.", True)
    assert not says_customers_are_fine("No customers are served.", False)
