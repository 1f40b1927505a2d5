"""Updates that wait for long, and software at its end of life, escalate like every other warning."""

from dataclasses import replace
from datetime import UTC, date, datetime
from typing import Any

import pytest

from flightmode.alerts.rules.escalation import is_warning_overdue
from flightmode.alerts.rules.signals import AlertSignal, signals_from_findings
from flightmode.health.judge_reports import judge_reports
from flightmode.health.maintenance_checks import LAST_SUPPORTED_DAYS, find_last_postgres_day
from flightmode.health.preflight import FlightCheck, FlightFacts, run_flight_checks
from flightmode.model.text.time_units import DAY_S
from flightmode.provision.packages.supported_distros import SYSTEMS
from tests.unit.health.flight_setup import GOOD, busy


def build_facts(day: str, flight_days: int = 1, **readings: Any) -> FlightFacts:
    wall_s = datetime.fromisoformat(f"{day}T12:00").replace(tzinfo=UTC).timestamp()
    if "due_days" in readings:
        readings["due_since_wall_s"] = wall_s - readings.pop("due_days") * DAY_S
    measured = {name: busy(name, wall_s=wall_s, **readings) for name in GOOD.machines}
    return replace(GOOD, wall_s=wall_s, until_wall_s=wall_s + flight_days * DAY_S, readings=measured)


def list_signals(facts: FlightFacts) -> list[AlertSignal]:
    found = signals_from_findings(judge_reports(replace(facts, until_wall_s=0.0)))
    return [each for each in found if each.code in ("FM890", "FM891", "FM892")]


def describe_escalation(facts: FlightFacts) -> list[str]:
    def rings(signal: AlertSignal) -> bool:
        return is_warning_overdue(signal, facts.wall_s, facts.wall_s, is_acknowledged=False)

    return ["alarm" if rings(each) else "warning" for each in list_signals(facts)]


def list_lines(facts: FlightFacts, name: str) -> list[FlightCheck]:
    return [each for each in run_flight_checks(facts) if each.name == name]


@pytest.mark.parametrize(
    ("due", "command"),
    [
        ({"updates": 114}, "flightmode upgrade --system"),
        ({"reboot": "a newer kernel is installed"}, "flightmode upgrade --system"),
        ({"stale": ("flightmode-fence.service",)}, "flightmode upgrade --system"),
        ({"unseen": "apt does not answer"}, "flightmode explain FM890"),
    ],
)
def test_what_waits_for_long_is_one_alert_for_all_nodes(due: dict[str, Any], command: str) -> None:
    for days, expected in ((44, []), (46, ["warning"]), (53, ["alarm"]), (90, ["alarm"])):
        facts = build_facts("2027-01-05", due_days=days, **due)
        assert describe_escalation(facts) == expected
        assert [each.must_be_fixed for each in list_lines(facts, "updates")] == [True] * 3
    assert [each.command for each in list_signals(facts)] == [command]


def test_debian_12_with_postgresql_15_is_fine_in_early_2027() -> None:
    facts = build_facts("2027-01-05", 60, system="Debian 12", postgres_major=15)
    assert list_signals(facts) == []
    assert [(each.go, each.advice) for each in list_lines(facts, "support")] == [(True, False)] * 2


@pytest.mark.parametrize(
    ("day", "flight_days", "expected", "is_go"),
    [
        ("2027-09-10", 21, [], True),
        ("2027-09-10", 70, [], False),
        ("2027-09-14", 21, ["warning"], True),
        ("2027-11-01", 21, ["warning"], False),
        ("2027-11-06", 1, ["alarm"], True),
        ("2027-11-12", 1, ["alarm"], False),
    ],
)
def test_postgresql_warns_then_rings_and_gets_no_go_past_its_end(
    day: str, flight_days: int, expected: list[str], is_go: bool
) -> None:
    facts = build_facts(day, flight_days, postgres_major=15)
    assert describe_escalation(facts) == expected
    (line,) = list_lines(facts, "support")
    assert line.go == is_go
    assert is_go or line.remedy == "flightmode upgrade --postgres 19 --plan"


@pytest.mark.parametrize("major", [14, 19])
def test_no_command_is_advised_that_would_refuse(major: int) -> None:
    (signal,) = list_signals(build_facts("2032-01-01", postgres_major=major))
    assert signal.command == "flightmode explain FM892"


@pytest.mark.parametrize("system", [str(each) for each in SYSTEMS.values()])
def test_each_supported_system_ends(system: str) -> None:
    facts = build_facts(f"{LAST_SUPPORTED_DAYS[system].year}-07-01", system=system)
    assert describe_escalation(facts) == ["alarm"]
    (line,) = list_lines(facts, "support")
    assert line.must_be_fixed
    assert line.evidence.startswith(f"{system} on ams, fra, wit reached its end of life")


def test_the_last_days_of_postgresql() -> None:
    assert [find_last_postgres_day(major) for major in (14, 15, 16)] == [
        date(2026, 11, 12),
        date(2027, 11, 11),
        date(2028, 11, 9),
    ]


def test_the_old_readings_of_a_silent_or_removed_node_do_not_undo_an_upgrade() -> None:
    facts = build_facts("2028-07-01", system="Debian 13", postgres_major=18)
    old = {"wit": busy("wit", postgres_major=15), "gone": busy("gone", system="Debian 12")}
    assert list_signals(replace(facts, readings={**facts.readings, **old})) == []
