"""Tests how the API's answers become preflight facts.  An unknown fact never passes a check."""

from dataclasses import replace
from typing import Any

from flightmode.health.finding import Finding
from flightmode.health.finding_codes import MachineDown
from flightmode.health.preflight import run_flight_checks
from flightmode.health.preflight_facts import FlightApiAnswers, FlightExpectations, build_flight_facts
from flightmode.model.cluster.old_sentences import DISK_FULL
from flightmode.store.decode_api_reports import decode_readings
from tests.unit.health.flight_facts_setup import ALERTS, HISTORY, NOW, STATUS, changed

SHOP = {"name": "shop", "answers": True, "evidence": "HTTP 200", "certificate_ends_wall_s": None}


def readings(asked_s: float, **more: object) -> dict[str, Any]:
    found = {**SHOP, "domain": "", "domain_ends_wall_s": None, "domain_problem": "", **more}
    return {"nodes": [], "dependencies": [found], "dependencies_wall_s": asked_s}


def wrong_with_shop(body: dict[str, Any] | None) -> list[str]:
    expected = FlightExpectations({"jo": "Jo"}, ("shop",))
    facts = build_flight_facts(
        FlightApiAnswers(STATUS, None, None, decode_readings(body), None), expected, NOW, NOW + 86400
    )
    found = [each for each in run_flight_checks(facts) if each.name == "dependencies"]
    return [each.evidence for each in found if not each.go]


def calm(history: list[dict[str, Any]] | None, alerts: list[dict[str, Any]] | None = None) -> str | None:
    """Return the reason why the check `calm` fails, or None if it passes."""
    answers = FlightApiAnswers(STATUS, {**ALERTS, "alerts": alerts or []}, None, None, history)
    (found,) = (
        each
        for each in run_flight_checks(build_flight_facts(answers, FlightExpectations({}, ()), NOW, NOW + 86400))
        if each.name == "calm"
    )
    return None if found.go else found.evidence


def test_a_failover_is_no_calm_day_although_the_primary_was_put_back() -> None:
    """The check also fails if the history is unknown."""
    back = changed(2, "switchover asked for by operator")
    assert calm([*HISTORY, back]) is None
    assert "5 h ago" in str(calm([*HISTORY, changed(5, "ams was silent for 2.0 s"), back]))
    assert calm([*HISTORY, changed(30, "ams was silent for 2.0 s"), back]) is None
    itself = changed(3, f"switchover asked for by ams, {DISK_FULL}")
    assert "3 h ago" in str(calm([*HISTORY, itself]))
    assert "last failover is unknown" in str(calm(None))


def test_the_steward_s_trial_of_the_storage_key_becomes_a_line() -> None:
    backups = dict.fromkeys(("rehearsed_wall_s", "problem", "rehearsal_problem")) | {
        "wall_s": NOW,
        "newest_wall_s": NOW,
        "destroyable": "no",
        "destroyable_reason": "it is locked",
    }
    answers = FlightApiAnswers(STATUS, None, backups, None, None)
    found = run_flight_checks(build_flight_facts(answers, FlightExpectations({}, ()), NOW, NOW + 86400))
    (line,) = (each for each in found if each.name == "theft")
    assert line.evidence == "a node's key can't destroy the backups: it is locked"
    assert (line.go, line.advice) == (True, False)


def test_a_node_that_was_away_today_is_no_calm_day() -> None:
    """This holds even if the outage was handled, and its warning never became an alarm."""
    away = {
        "level": "warning",
        "code": MachineDown.code,
        "cause": "fra is down.",
        "told": True,
        "cleared_wall_s": NOW - 3600,
    }
    assert "fra is down" in str(calm(HISTORY, [away]))
    assert calm(HISTORY, [{**away, "cleared_wall_s": NOW - 90000}]) is None
    assert calm(HISTORY, [{**away, "told": False}]) is None, "a reboot"


def test_a_node_that_does_not_say_when_its_certificate_ends_is_no_pass() -> None:
    nodes = (*STATUS.nodes[:2], replace(STATUS.nodes[2], certificate_ends_wall_s=None))
    answers = FlightApiAnswers(replace(STATUS, nodes=nodes), None, None, None, None)
    found = run_flight_checks(build_flight_facts(answers, FlightExpectations({}, ()), NOW, NOW + 86400))
    (line,) = (each for each in found if each.name == "certificates")
    assert (line.go, line.evidence[-8:]) == (False, " for wit")


def test_what_nobody_answers_is_a_no_go() -> None:
    facts = build_flight_facts(
        FlightApiAnswers(STATUS, None, None, None, None),
        FlightExpectations({}, ()),
        NOW,
        NOW + 86400,
    )
    against = {each.name for each in run_flight_checks(facts) if not each.go}
    assert against == {"calm", "capacity", "backup", "disk", "limits", "people", "updates"}


def test_a_person_whom_the_last_message_did_not_reach_is_a_no_go() -> None:
    """This holds even if the person answered a test alert the day before."""
    who = {"who": "jo", "answered_wall_s": NOW - 86400}

    def against(**more: object) -> list[str]:
        alerts = {**ALERTS, "people": [{**who, **more}, {**who, "who": "anna"}]}
        answers = FlightApiAnswers(STATUS, alerts, None, None, None)
        expected = FlightExpectations({"jo": "Jo", "anna": "Anna"}, (), deputies=["anna"])
        found = run_flight_checks(build_flight_facts(answers, expected, NOW, NOW + 86400))
        return [each.evidence for each in found if each.name == "people" and not each.go]

    assert against(unreached="HTTP 401") == ["Jo can't be reached: HTTP 401"]
    assert against(unreached=None) == against() == []


def test_a_service_counts_that_was_asked_lately() -> None:
    assert wrong_with_shop(readings(NOW - 30)) == []
    assert wrong_with_shop(readings(NOW - 3600)) == ["shop: no steward has checked it recently"]
    assert wrong_with_shop(None) == ["shop: no steward has checked it recently"]


def test_a_newer_node_may_say_more_than_this_version_knows() -> None:
    assert wrong_with_shop(readings(NOW - 30, colour="green")) == []
    older = readings(NOW - 30)
    del older["dependencies"][0]["domain_problem"]
    assert "not been looked up yet" in wrong_with_shop(older)[0]


def test_outdated_indexes_are_a_note_and_other_findings_are_no_go() -> None:
    status = replace(STATUS, findings=(Finding("FM627"), Finding("FM678")))
    facts = build_flight_facts(
        FlightApiAnswers(status, None, None, None, None),
        FlightExpectations({}, ()),
        NOW,
        NOW + 86400,
    )
    found = [(each.go, each.advice) for each in run_flight_checks(facts) if each.name == "cluster"]
    assert found == [(False, False), (True, True)]
