"""The records of several nodes become one, on one clock."""

from dataclasses import replace

import pytest

from flightmode.model.monitoring.history_record import HistoryEventKind, RecordedClockOffset, VerdictSpan
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.rules.clock_correction import NodeClock
from flightmode.parts.history.rules.merge_records import merge_records
from flightmode.parts.history.rules.up_down_periods import ServicePeriod
from tests.unit.parts.history.rules.records import (
    LOST,
    NODES,
    T,
    at,
    last_story,
    merged,
    power_loss,
    record,
    term,
    with_clock_ahead,
)


def test_what_three_nodes_saw_is_one_fact_at_the_earliest_time() -> None:
    seen = (record(n, [at(i, HistoryEventKind.NODE, "x", "silent", key=n)]) for i, n in enumerate(NODES))
    (fact,) = merged(*seen).facts
    assert (fact.event.wall_s, fact.sources) == (T, NODES)


def test_what_happens_again_is_a_new_fact() -> None:
    twice = [at(each, HistoryEventKind.NODE, "x", "silent") for each in (0, 5)]
    later = [at(100, HistoryEventKind.NODE, "x", "silent")]
    facts = merged(record("ams", twice), record("fra", twice), record("wit", later)).facts
    assert [each.sources for each in facts] == [("ams", "fra"), ("ams", "fra"), ("wit",)]


@pytest.mark.parametrize("node", ["fra", "wit"])
@pytest.mark.parametrize("ahead_s", [-600.0, 4.0])
def test_a_wrong_clock_changes_nothing_but_a_remark(node: str, ahead_s: float) -> None:
    right, wrong = (last_story(*with_clock_ahead(power_loss(), node, s)) for s in (0, ahead_s))
    assert (wrong.timeline, wrong.impact, wrong.phases) == (
        right.timeline,
        right.impact,
        right.phases,
    )
    off = "4.0 s ahead" if ahead_s > 0 else "10 min behind"
    assert wrong.gaps == (f"The clock of {node} was {off}. Its times are corrected.",)
    assert right.gaps == ()


def test_a_jump_of_a_clock_counts_before_the_next_comparison() -> None:
    offsets = [
        RecordedClockOffset(wall_s, each, ahead_s)
        for each in ("fra", "wit")
        for wall_s, ahead_s in ((T - 100, 0.0), (T + 70, -60.0))
    ]
    clock = NodeClock("ams", offsets, [at(60, HistoryEventKind.CLOCK_STEP, "ams", lasted_s=60.0)])
    assert [clock.correct_time(T + each) - T for each in (-1, 61, 80)] == [-1, 1, 20]


def test_a_difference_within_the_error_of_its_measurement_is_none() -> None:
    offsets = [RecordedClockOffset(T, each, 0.4, error_s=0.5) for each in ("fra", "wit")]
    assert NodeClock("ams", offsets, ()).correct_time(T) == T


def test_an_effect_follows_its_cause_although_the_clocks_were_never_compared() -> None:
    causes = [term(5, LOST), at(9, HistoryEventKind.ALERT, id="a")]
    effects = [
        at(1, HistoryEventKind.DECISION, "wit", term=8),
        term(2, "next", 9, "fra", "wit"),
        at(3, HistoryEventKind.ALERT_SENT, id="a"),
    ]
    both = (replace(e, offsets=()) for e in (record("fra", causes), record("wit", effects)))
    order = [(each.event.kind, each.event.term) for each in merged(*both).facts]
    assert order == [("term", 8), ("decision", 8), ("term", 9), ("alert", 0), ("alert_sent", 0)]


@pytest.mark.parametrize(
    ("votes", "result"),
    [
        (("served", "served", "stopped"), CustomerVerdict.SERVED),
        (("served", "stopped"), CustomerVerdict.STOPPED),
        (("served", "hurt", "unknown"), CustomerVerdict.HURT),
        (("served", "unknown", "unknown"), CustomerVerdict.SERVED),
        (("unknown",), CustomerVerdict.UNKNOWN),
        ((), None),
    ],
)
def test_the_nodes_that_knew_vote_and_the_worse_verdict_wins_a_tie(
    votes: tuple[str, ...], result: CustomerVerdict | None
) -> None:
    records = [record(NODES[n], (), (0, CustomerVerdict(each))) for n, each in enumerate(votes)]
    assert merge_records(records, T, T + 9).periods == (ServicePeriod(T, T + 9, result),)


def test_a_span_on_two_pages_votes_once() -> None:
    pages = [replace(record("ams"), spans=(VerdictSpan(T, T + each, CustomerVerdict.SERVED),)) for each in (10, 20)]
    (only,) = merge_records([*pages, record("fra", (), (0, CustomerVerdict.HURT))], T, T + 9).periods
    assert only.customers is CustomerVerdict.HURT
