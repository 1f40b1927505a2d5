"""Incidents with more than one failure: the worst leads, and each has its own cause."""

import io
from dataclasses import replace
from datetime import UTC

import pytest
from rich.console import Console

from flightmode.cli.incident_story import fit_story_to_screen, render_story
from flightmode.cli.terminal import HangingText
from flightmode.model.monitoring.history_record import HistoryEvent, HistoryEventKind, HistoryPage
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.rules.incident_summary import IncidentSummary
from flightmode.parts.history.rules.incidents import find_incidents, find_latest
from tests.unit.parts.history.rules.records import LOST, T, at, last_story, merged, power_loss, record, term

SERVED, HURT, STOPPED, UNKNOWN = (
    CustomerVerdict.SERVED,
    CustomerVerdict.HURT,
    CustomerVerdict.STOPPED,
    CustomerVerdict.UNKNOWN,
)
CRASH = term(-70, "Postgres on fra died", 7, "fra", "ams")
CRASH_PAUSE = (-70.5, STOPPED), (-67, SERVED)
MACHINE_LOST = "The machine of the primary ams was lost: it failed, or was cut off."


def make_deploy(began_s: float, ended_s: float) -> list[HistoryEvent]:
    steps = (began_s, "began"), (ended_s, "done")
    found = [at(s, HistoryEventKind.DEPLOY, "", "deploy", id="r1", level=step, key=step) for s, step in steps]
    drain = at(
        began_s + 1,
        HistoryEventKind.AUDIT_ENTRY,
        "",
        "drain",
        text="drain web1",
        who="operator",
        key="drain",
    )
    return [*found, drain]


def record_crash_and_power_cut(*more: HistoryEvent) -> HistoryPage:
    events = CRASH, at(0, HistoryEventKind.NODE, "ams", "silent"), term(1.5, LOST), *more
    return record("fra", events, *CRASH_PAUSE, (1.5, STOPPED), (2, SERVED))


def print_lines(lines: list[HangingText], console: Console) -> list[str]:
    with console.capture() as captured:
        for each in lines:
            console.print(each)
    return captured.get().splitlines()


def print_whole(story: IncidentSummary) -> str:
    return "\n".join(print_lines(render_story(story, (), UTC, ""), Console(width=200)))


def test_a_power_cut_leads_an_earlier_crash_and_no_deploy_is_blamed() -> None:
    told = last_story(record_crash_and_power_cut(*make_deploy(-200, -150)))
    assert told.incident.title == "Failover from ams to fra, and 1 more"
    assert told.trigger == (
        MACHINE_LOST,
        "70 s earlier: The primary fra had to be replaced: Postgres on fra died.",
    )
    assert told.outcome[:2] == (
        "fra became the primary last. None of the 2 failovers lost an acknowledged commit.",
        "ams is still away.",
    )


def test_a_stop_by_the_fence_is_told_with_its_load_and_only_for_its_own_failover() -> None:
    why = "the fence of fra stopped PostgreSQL (its permission had ended), while the load was 40"
    later = term(100, "Postgres on fra died", 9, "fra", "ams")
    told = last_story(record_crash_and_power_cut(at(-70.25, HistoryEventKind.STOP, text=why), later))
    causes = {each.partition("replaced: ")[2] for each in told.trigger[1:]}
    assert causes == {f"{why}.", "Postgres on fra died."}


def test_a_power_cut_leads_a_later_crash_too() -> None:
    later = term(100, "Postgres on fra died", 9, "fra", "ams")
    told = last_story(*power_loss(later))
    assert (told.trigger[0], told.trigger[1][:12]) == (MACHINE_LOST, "100 s later:")


@pytest.mark.parametrize(
    ("node", "changes", "title"),
    [
        ("fra", (), "fra was away, and 1 failover"),
        ("ams", ((2, STOPPED),), "ams was away, and writes stopped, and 1 failover"),
    ],
)
def test_a_machine_that_is_lost_without_a_failover_leads_an_earlier_crash(
    node: str, changes: tuple[tuple[float, CustomerVerdict], ...], title: str
) -> None:
    events = CRASH, at(0, HistoryEventKind.NODE, node, "silent")
    told = last_story(*(record(each, events, *CRASH_PAUSE, *changes) for each in ("wit", "x")))
    assert (told.incident.title, told.incident.kind) == (title, "failover")
    assert [each.partition(":")[0] for each in told.trigger] == [f"{node} was lost", "70 s earlier"]


def test_a_failover_does_not_hide_the_loss_of_another_node() -> None:
    events = (
        at(-20, HistoryEventKind.NODE, "wit", "silent"),
        at(0, HistoryEventKind.NODE, "ams", "silent"),
        term(1.5, LOST),
    )
    told = last_story(record("fra", events, (1.5, STOPPED), (2, SERVED)))
    assert told.trigger[0] == MACHINE_LOST
    assert "earlier: wit was lost" in told.trigger[1]


def test_a_loss_of_commits_leads_all_else() -> None:
    forced = term(60, "sam accepted a loss of data", 9, "fra", "ams")
    told = last_story(record_crash_and_power_cut(forced))
    assert told.incident.title == "Failover from fra to ams, and 2 more"
    assert "may lack acknowledged commits" in told.outcome[0]
    assert "None of" not in " ".join(told.outcome)


def test_a_long_outage_leads_a_failover_and_does_not_get_its_cause() -> None:
    told = last_story(record("fra", [term(1.5, LOST)], (80, STOPPED), (900, SERVED)))
    assert told.incident.title == "Writes stopped, and 1 failover"
    assert told.trigger == (
        "The trigger is unknown: no node recorded a cause.",
        f"80 s earlier: {MACHINE_LOST}",
    )


@pytest.mark.parametrize("hurts", [False, True])
def test_only_an_alarm_that_hurts_customers_is_a_trigger(hurts: bool) -> None:
    alarm = at(
        -60,
        HistoryEventKind.FINDING,
        "wit",
        "FM664",
        level="alarm",
        text="A disk fills.",
        hurts=hurts,
    )
    told = last_story(record("fra", [alarm, *make_deploy(-90, -30)], (0, HURT), (60, SERVED)))
    assert [("FM664" in each, "is unknown" in each) for each in told.trigger[:1]] == [(hurts, not hurts)]
    assert told.trigger[1:] == ("A deploy ended 30 s earlier. The records do not show whether it is related.",)


def test_the_drain_of_a_deploy_is_no_person_s_deed() -> None:
    own = at(50, HistoryEventKind.AUDIT_ENTRY, "", "drain", text="drain web2", who="ada", key="own")
    told = last_story(*power_loss(*make_deploy(10, 40), own))
    assert told.outcome[-2:] == ("A deploy ran meanwhile.", "Meanwhile, ada asked for: drain web2.")


def test_the_last_incident_is_the_one_with_the_last_failure() -> None:
    between = term(-40, "switchover asked for by ada", 6, "wit", "ams")
    found = find_incidents(merged(record_crash_and_power_cut(replace(between, term=0))))
    assert [each.planned for each in found] == [False, True]
    assert find_latest(found) is found[0]


def test_no_duration_reads_as_zero() -> None:
    pause = at(-70, HistoryEventKind.PAUSE, "app", key="pause", count=2, lasted_s=0.01)
    changes = (-70, STOPPED), (-69.99, UNKNOWN), (-69.98, STOPPED), (-69.97, None), (-69.96, SERVED)
    said = print_whole(last_story(record("fra", [CRASH, pause], *changes)))
    assert " 0.0 s" not in said
    assert "unknown what" not in said
    assert (said.count("Writes stopped."), said.count("served again")) == (1, 1)


@pytest.mark.parametrize("height", [23, 40])
def test_the_story_fits_a_screen_and_keeps_the_worst(height: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("FLIGHTMODE_WRAP", raising=False)
    noise = [
        at(
            n - 60,
            HistoryEventKind.FINDING,
            "fra",
            f"FM7{n}",
            level="alarm",
            text="A long finding. " * 6,
        )
        for n in range(10, 50)
    ]
    told = replace(last_story(record_crash_and_power_cut(*noise)), gaps=("ams has no record.",))
    console = Console(width=80, file=io.StringIO())
    lines = print_lines(fit_story_to_screen(told, (), UTC, "next: x", console, height), console)
    assert height - 4 <= len(lines) <= height
    said = " ".join(" ".join(lines).split())
    for words in (MACHINE_LOST, "Postgres on fra died", "still away", "no record", "add --full"):
        assert words in said
    assert height < 40 or "02:00:01.5 fra took over from ams" in said


def make_drill(kind: str, term_before: int) -> list[HistoryEvent]:
    began = at(-3, HistoryEventKind.DRILL, "ams", kind, id="d", key="d", term=term_before)
    return [began, replace(began, wall_s=T + 80, kind=HistoryEventKind.DRILL_ENDED, level="passed")]


@pytest.mark.parametrize("term_before", [0, 7])
def test_a_drill_owns_only_one_failover(term_before: int) -> None:
    back = term(74, "switchover asked for by ada", 9, "fra", "ams")
    again = term(78, "Postgres on ams died", 10)
    found = find_incidents(merged(*power_loss(*make_drill("host", term_before), back, again)))
    assert [(e.kind, e.planned) for e in found] == [
        ("drill", True),
        ("switchover", True),
        ("failover", False),
    ]


@pytest.mark.parametrize(("kind", "term_before"), [("entry", 7), ("host", 3)])
def test_a_drill_does_not_own_a_failover_that_it_cannot_cause(kind: str, term_before: int) -> None:
    found = find_incidents(merged(*power_loss(*make_drill(kind, term_before))))
    assert (found[-1].kind, found[-1].planned) == ("failover", False)
