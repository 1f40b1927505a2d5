"""Which troubles are one incident, and which were planned."""

from dataclasses import replace

import pytest

from flightmode.model.cluster.old_sentences import DISK_FULL
from flightmode.model.monitoring.history_record import HistoryEvent, HistoryEventKind, HistoryPage
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.rules.customer_impact import measure_impact
from flightmode.parts.history.rules.incidents import Incident, find_incidents, find_nearest
from flightmode.parts.history.rules.timeline import build_timeline
from tests.unit.parts.history.rules.records import LOST, NOW_S, T, at, merged, power_loss, record, term

STOPPED, SERVED, HURT = CustomerVerdict.STOPPED, CustomerVerdict.SERVED, CustomerVerdict.HURT


def _found(*records: HistoryPage) -> list[tuple[str, bool]]:
    return [(each.title, each.planned) for each in find_incidents(merged(*records))]


def _only(*records: HistoryPage) -> Incident:
    (found,) = find_incidents(merged(*records))
    return found


def _drill(kind: str, target: str, verdict: str, after_s: float = -3) -> list[HistoryEvent]:
    name = f"{kind}{after_s}"
    return [
        at(after_s, HistoryEventKind.DRILL, target, kind, id=name, key=name),
        at(
            after_s + 75,
            HistoryEventKind.DRILL_ENDED,
            target,
            kind,
            id=name,
            key=name,
            level=verdict,
        ),
    ]


def _alarm(after_s: float, code: str = "FM665") -> HistoryEvent:
    return at(after_s, HistoryEventKind.FINDING, "ams", code, level="alarm", text="A disk is full.")


def test_a_power_loss_lasts_from_the_last_sign_of_life_until_a_standby_is_back() -> None:
    found = _only(*power_loss())
    assert (found.title, found.planned, found.ongoing) == ("Failover from ams to fra", False, False)
    assert (found.id, found.from_s, found.to_s) == ("20261221T020000Z", T, T + 70.125)


@pytest.mark.parametrize(("again_s", "count"), [(100, 1), (200, 2)])
def test_two_quiet_minutes_end_an_incident(again_s: float, count: int) -> None:
    changes = (0, HURT), (10, SERVED), (again_s, HURT), (again_s + 10, SERVED)
    assert _found(record("ams", (), *changes)) == [("Some requests failed or hung", False)] * count


def test_a_switchover_is_planned_unless_a_full_disk_asked_for_it() -> None:
    pause = (-0.5, STOPPED), (0.5, SERVED)
    asked, full = (term(0, f"switchover asked for by {who}") for who in ("ada", DISK_FULL))
    assert _found(record("fra", [asked], *pause)) == [("Switchover from ams to fra", True)]
    assert _found(record("fra", [full], *pause)) == [("Failover from ams to fra", False)]


def test_a_switchover_does_not_excuse_a_long_outage() -> None:
    seen = record("fra", [term(0, "switchover asked for by ada")], (1, STOPPED), (900, SERVED))
    assert _found(seen) == [("Switchover from ams to fra", True), ("Writes stopped", False)]


def test_a_switchover_does_not_take_the_outage_of_the_failover_after_it() -> None:
    terms = term(0, "switchover asked for by ada"), term(6, "its server died", 9, "fra", "ams")
    changes = (-0.5, STOPPED), (0.5, SERVED), (5, STOPPED), (8, SERVED)
    whole = merged(record("wit", terms, *changes))
    found = [(each.planned, measure_impact(whole, each).stopped_s) for each in find_incidents(whole)]
    assert found == [(True, 1), (False, 3)]


def test_a_drill_s_story_leaves_out_its_neighbours_and_a_new_agent_s_first_view() -> None:
    events = [
        *_drill("standby", "fra", "passed", -75),
        *_drill("witness", "wit", "passed", 0),
        at(30, HistoryEventKind.START, "wit", "agent"),
        at(30.25, HistoryEventKind.FINDING, "", "FM653", level="alarm", hurts=True),
        at(31, HistoryEventKind.FINDING_GONE, "", "FM653", level="alarm", hurts=True),
    ]
    whole = merged(record("wit", events))
    assert [each.text for each in build_timeline(whole, find_incidents(whole)[-1])] == [
        "The drill witness began on wit.",
        "The agent of wit started.",
        "The drill witness ended: passed.",
    ]


@pytest.mark.parametrize(("verdict", "planned"), [("passed", True), ("failed", False)])
def test_a_drill_owns_its_failover(verdict: str, planned: bool) -> None:
    records = power_loss(*_drill("host", "ams", verdict))
    assert _found(*records) == [(f"Drill host on ams: {verdict}", planned)]


def test_a_drill_does_not_excuse_the_failure_of_another_node() -> None:
    records = power_loss(*_drill("witness", "wit", "aborted"))
    assert _found(*records)[-1] == ("Failover from ams to fra", False)


def test_drills_in_a_row_are_separate_and_one_without_a_fault_is_no_incident() -> None:
    events = [
        *_drill("standby", "fra", "passed", 0),
        *_drill("witness", "wit", "passed", 80),
        *_drill("alert", "", "passed", 160),
        at(161, HistoryEventKind.ALERT, "", "FM967", level="alarm", id="test"),
    ]
    titles = [title for title, _ in _found(record("ams", events))]
    assert titles == ["Drill standby on fra: passed", "Drill witness on wit: passed"]


def test_a_drill_that_never_ended_does_not_excuse_a_failover_an_hour_later() -> None:
    records = power_loss(_drill("host", "ams", "", -3600)[0])
    assert _found(*records)[-1] == ("Failover from ams to fra", False)


def test_an_alarm_that_stays_does_not_hide_a_later_failover() -> None:
    found = find_incidents(merged(*power_loss(_alarm(-5000))))
    assert [(e.kind, e.ongoing) for e in found] == [("alarm", True), ("failover", False)]
    assert find_nearest(found, T - 600, 3600) is found[1]
    assert find_nearest(found, T + 5000, 3600) is found[0]
    assert find_nearest(found, T - 9000, 3600) is None


def test_a_warning_or_an_agents_restart_is_no_incident() -> None:
    blink = [
        at(0, HistoryEventKind.NODE, "fra", "silent"),
        at(4, HistoryEventKind.NODE, "fra", "standby"),
    ]
    assert _found(record("ams", [*blink, replace(_alarm(900), level="warning")])) == []


def test_an_alarm_ends_where_the_only_node_that_saw_it_stopped_recording() -> None:
    found = _only(record("ams", [_alarm(0)], (50, None)), record("fra"))
    assert (found.to_s, found.ongoing) == (T + 50, False)


def test_an_alarm_ends_with_its_agent_unless_the_next_agent_reports_it_again() -> None:
    restart = [_alarm(0), at(3000, HistoryEventKind.START, "ams", "agent")]
    assert _only(record("ams", restart)).to_s == T + 3000
    assert _only(record("ams", [*restart, _alarm(3001)])).to_s == NOW_S


def test_an_alert_ends_when_any_node_has_recorded_that() -> None:
    raised = record("ams", [at(0, HistoryEventKind.ALERT, "", "FM970", level="alarm", id="a")])
    assert _only(raised, record("fra", [at(40, HistoryEventKind.ALERT_RESOLVED, id="a")])).to_s == T + 40


def test_a_time_that_no_node_recorded_is_an_incident_of_unknown_kind() -> None:
    gap = (0, None), (300, SERVED)
    assert _only(record("ams", (), *gap), record("fra", (), *gap)).kind == "unknown"
    assert _found(record("ams", (), *gap), record("fra")) == []


def test_the_installation_is_no_incident_but_a_failover_soon_after_it_is() -> None:
    events = [term(0, "bootstrap", 1, "", "ams"), term(60, LOST, 2)]
    new = record("ams", events, (-7200, None), (-5, STOPPED), (20, SERVED))
    assert _only(replace(new, spans=new.spans[1:])).from_s == T + 58.5
