"""What is said about an incident: its timeline, its figures, its phases and its checks."""

import re
from dataclasses import replace
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from markdown_it import MarkdownIt

from flightmode import decide
from flightmode.cli.verbs import VERBS
from flightmode.errors.jobs import JobError
from flightmode.health.finding_codes import Shortfall
from flightmode.model.cluster.old_sentences import WAITED_LONGER
from flightmode.model.monitoring.history_record import HistoryEventKind, TrafficCount
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.rules.event_descriptions import RULES, describe_event
from flightmode.parts.history.rules.incident_summary import add_day_and_time
from flightmode.parts.history.rules.postmortem import escape_markdown, render_postmortem
from flightmode.parts.history.rules.postmortem_prevention_advice import BY_CODE
from flightmode.parts.history.rules.timeline import TimelineLine
from tests.house.reference import known_errors
from tests.unit.parts.history.rules.records import LOST, T, at, last_story, power_loss, record, term

AMSTERDAM = ZoneInfo("Europe/Amsterdam")
BOTH = ("fra", "wit")
DECIDE = "".join(each.read_text() for each in Path(decide.__file__).parent.glob("*.py"))


def test_a_power_loss_is_told_as_a_short_story_with_sources() -> None:
    lines = [(e.wall_s - T, e.text, e.sources) for e in last_story(*power_loss()).timeline]
    assert lines == [
        (0, "The primary ams gave its last sign of life.", BOTH),
        (0, "Writes stopped.", BOTH),
        (0.25, "The proxy on app held 16 clients for 1.8 s.", BOTH),
        (1.5, f"fra took over from ams (term 8): {LOST}.", BOTH),
        (1.5, "The primary ran without a standby: no failover was possible.", BOTH),
        (1.5, "fra began to promote its PostgreSQL.", ("fra",)),
        (1.75, "fra opened to clients as the primary.", ("fra",)),
        (2, "Customers were served again, after 2.0 s.", BOTH),
        (60, "ams was back.", BOTH),
        (70, "A standby has every commit again, so the next failover is possible.", BOTH),
    ]
    details = " ".join(each.text for each in last_story(*power_loss(), everything=True).timeline)
    assert "a detail" in details
    assert "FM654" in details


def test_failures_and_clients_that_two_nodes_recorded_count_once() -> None:
    assert last_story(*power_loss()).impact.sentences == (
        "Nobody could save anything for 2.0 s.",
        "The proxy held 16 clients for at most 1.8 s, while it knew of no primary.",
        "3 transactions failed at the proxies.",
    )


def test_failures_of_another_time_do_not_count_and_web_requests_count_apart() -> None:
    counts = (
        TrafficCount(T - 900, T - 890, "proxy", "app", "p", failed=50),
        TrafficCount(T, T + 10, "entry", "app", "e", failed=4),
    )
    seen = record("ams", (), (0, CustomerVerdict.HURT), (30, CustomerVerdict.SERVED), counts=counts)
    impact = last_story(seen).impact
    assert (impact.hurt_s, impact.failed_transactions, impact.failed_requests) == (30, None, 4)
    assert "number of failed transactions is unknown" in " ".join(impact.sentences)


def test_a_time_without_records_is_never_told_as_served() -> None:
    told = last_story(record("ams", (), (0, None), (300, CustomerVerdict.SERVED)))
    assert told.impact.headline == "unknown for 5 min"
    assert told.timeline[0].text.startswith("No node recorded the next 5 min")
    assert told.gaps == ("ams has no record of this time.",)
    assert told.earlier[0][1].command == "flightmode preflight"


def test_each_phase_stands_beside_what_is_expected() -> None:
    phases = last_story(*power_loss()).phases
    assert [(each.took_s, each.expected_s, each.is_slow) for each in phases] == [
        (1.5, 2.5, False),
        (0.25, 1, False),
        (0.25, 1, False),
        (58.625, None, False),
        (9.875, 60, False),
    ]


def test_a_failover_that_waited_longer_after_a_stall_may_take_the_ttl() -> None:
    late = term(1.5, f"{LOST}{WAITED_LONGER}ams stood still for 3.0 s within the last hour")
    pages = (replace(one, events=tuple(late if e.text == LOST else e for e in one.events)) for one in power_loss())
    assert last_story(*pages).phases[0].expected_s == 6


def test_a_person_who_answers_late_is_a_slow_phase() -> None:
    events = [
        at(0, HistoryEventKind.ALERT, "", "FM970", level="alarm", id="a"),
        at(3, HistoryEventKind.ALERT_SENT, id="a", who="ada"),
        at(1203, HistoryEventKind.ALERT_ACKNOWLEDGED, id="a", who="ada"),
    ]
    told = last_story(record("ams", events))
    assert [(e.name, e.took_s) for e in told.phases if e.is_slow] == [("A person answers", 1200)]
    assert "| A person answers | **20 min, slow** | at most 10 min |" in render_postmortem(told, "", AMSTERDAM)
    assert told.earlier[0][1].command == "flightmode drill restore"


@pytest.mark.parametrize(
    ("reason", "is_safe"),
    [
        ("ams has been silent for 5.0 s", True),
        ("Postgres on ams died", True),
        ("ada accepted a loss of data", False),
        ("a reason of a newer release", False),
    ],
)
def test_only_a_safe_failover_is_said_to_have_lost_nothing(reason: str, is_safe: bool) -> None:
    outcome = last_story(record("fra", [term(0, reason)])).outcome[0]
    assert ("with every acknowledged commit" in outcome, "may lack" in outcome) == (
        is_safe,
        not is_safe,
    )


def test_a_deploy_shortly_before_a_power_loss_is_only_in_the_timeline() -> None:
    deploys = (at(s, HistoryEventKind.DEPLOY, "", "deploy", id=f"r{-s}", key=str(s)) for s in (-3000, -240))
    told = last_story(*power_loss(*deploys))
    assert "deploy" not in " ".join(told.trigger)
    assert "r240" in told.timeline[0].text


def test_a_step_that_fails_again_and_again_is_one_line() -> None:
    did = ("copy the data of fra: failed",)
    tries = [at(5 + n, HistoryEventKind.DECISION, "ams", "rejoin: clone", did=did, key=f"{n}") for n in range(41)]
    said = [each.text for each in last_story(*power_loss(*tries)).timeline if "tried" in each.text]
    assert said == ["ams tried, and failed: copy the data of fra. That went on for 40 s."]


def test_every_kind_of_event_has_words() -> None:
    assert [kind for kind in HistoryEventKind if describe_event(at(0, kind, "ams", "stopped")) is None] == ["decision"]
    assert describe_event(at(0, "of a newer release"), everything=True) is not None


def test_the_rules_and_reasons_that_the_story_knows_are_those_of_the_agent() -> None:
    assert [rule for rule in RULES if f'"{rule}"' not in DECIDE] == []
    for words in (
        "has been silent for {",
        "heard nothing of it for {",
        " is lost: ",
        '"Postgres {',
    ):
        assert words in DECIDE


def test_every_finding_and_alert_has_a_check() -> None:
    alerts = {f"FM{number}" for number in range(963, 991)}
    codes = {each.code for each in known_errors() if issubclass(each, Shortfall | JobError) or each.code in alerts}
    problems = set(re.findall(r"FM6\d\d", DECIDE))
    assert len(codes) > 80
    assert (codes | problems) - {"FM000"} - set(BY_CODE) == set()
    assert set(BY_CODE) <= {each.code for each in known_errors()}


def test_every_check_is_a_command_that_exists() -> None:
    for typed in {each.command for each in BY_CODE.values()}:
        _, verb, *words = typed.split()
        command = VERBS[verb].load_command()
        for word in words:
            if word.startswith("--"):
                assert any(word in each.opts for each in command.params), typed
            else:
                command = command.commands[word]


@pytest.mark.parametrize(
    "words",
    [
        "<script>x</script> &amp; `a` *b* _c_ ~~d~~ \\",
        "![x](http://example.org/x) [a]: b",
        "a | b",
        "# title",
        "- item",
        "1. item",
        "> quote",
    ],
)
def test_users_text_stays_text_in_markdown(words: str) -> None:
    markdown = MarkdownIt().enable(["table", "strikethrough"])
    for page in (escape_markdown(words), f"| {escape_markdown(words)} |\n|---|"):
        (inline,) = (each for each in markdown.parse(page) if each.type == "inline")
        assert [(each.type, each.content) for each in inline.children or ()] == [("text", words)]


def test_no_text_of_a_record_becomes_markup_in_the_report() -> None:
    evil = "<b>\x1b[2J\n# x"
    events = [
        replace(term(0, evil, 8, evil, f"{evil}2"), clock=""),
        at(1, HistoryEventKind.FINDING, evil, evil, text=evil, level="alarm"),
        at(2, HistoryEventKind.AUDIT_ENTRY, text=evil, who=evil),
    ]
    draft = render_postmortem(last_story(replace(record("fra", events), node=evil)), evil, AMSTERDAM)
    assert not re.search(r"(?<!\\)<b|\x1b|\n# x", draft)


def test_the_hour_that_comes_twice_is_told_apart() -> None:
    change_s = 1792890000.0
    lines = tuple(TimelineLine(change_s + each, "", ()) for each in (-60, -30, 30))
    assert [(day, time) for day, time, _ in add_day_and_time(lines, AMSTERDAM)] == [
        ("Sunday 2026-10-25, CEST", "02:59:00.0"),
        ("", "02:59:30.0"),
        ("Sunday 2026-10-25, CET", "02:00:30.0"),
    ]


def test_a_promoted_standby_opens_without_admitting_and_nobody_is_served_before() -> None:
    steps = (at(s, HistoryEventKind.DECISION, "fra", "leading: serve", term=8) for s in (1.75, 3))
    verdicts = (1.625, CustomerVerdict.STOPPED), (1.75, CustomerVerdict.SERVED)
    told = last_story(record("fra", (term(1.5, LOST), *steps), *verdicts))
    ends = [(e.wall_s - T, e.text) for e in told.timeline if re.search("opened|again", e.text)]
    assert [at_s for at_s, _ in ends] == [1.75, 1.75]
    assert [each.took_s for each in told.phases if each.name.startswith("Promote")] == [0.25]


def test_the_installation_is_no_part_of_a_failover_right_after_it() -> None:
    first = replace(term(-20, "bootstrap", 1, "", "ams"), key="first")
    alone = (
        at(-18, HistoryEventKind.FINDING, "", "FM654", level="alarm"),
        at(-14, HistoryEventKind.FINDING_GONE, "", "FM654"),
    )
    verdicts = (-7200, None), (-19, CustomerVerdict.STOPPED), (-17, CustomerVerdict.SERVED)
    told = last_story(record("fra", (first, *alone, term(1.5, LOST)), *verdicts))
    assert told.incident.from_s == T
