"""What the simulator of releases does not vary: the gates of a trial, a lying entry, and what people are told."""

from dataclasses import replace
from itertools import count
from types import SimpleNamespace
from typing import Any, cast

import pytest

from flightmode.alerts.rules.signals import AlertLevel, signals_from_status
from flightmode.config import parse_config
from flightmode.health.preflight import show_finding
from flightmode.health.reported_facts import DependencyState
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.release_watch import WATCH_S, PageBaseline, ReleaseWatch, ReturnWatch, Suspicion, Symptom
from flightmode.model.app.releases import (
    DeployResult,
    OrderError,
    OrderKind,
    OrderOutcome,
    OrderRequest,
    ReleaseOrder,
    ReleasesRecord,
)
from flightmode.model.app.task_counts import TaskCounts, TaskReport
from flightmode.model.monitoring.status import Status, StatusAppMachine
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.model.web.page_answers import (
    OTHER_PAGES,
    AnswerCounts,
    EntryAnswers,
    MachineAnswers,
    PageAnswers,
    SlowAnswers,
)
from flightmode.operations.clients.api import ClusterClient, NodeResponse
from flightmode.parts.app.deploy.orders import customer_judge
from flightmode.parts.app.deploy.orders.customer_judge import CustomerJudge
from flightmode.parts.app.deploy.rules.bad_release_findings import advise_on_watch
from flightmode.parts.app.deploy.rules.release_comparison import (
    SwitchObservation,
    begin_watch,
    find_trial_reason,
    is_rollback_automatic,
    order_by_customers,
)
from flightmode.store import codec
from tests.unit.parts.app.deploy.watched_site import FAILING, PAGE, STATUS, WORKING, build_overview, build_status
from tests.unit.parts.entry.overviews import WELL, heard, report
from tests.unit.views import WALL_S

WATCH = ReleaseWatch("r2", "r1", WALL_S - 60, baseline=(PageBaseline(PAGE, good=300),))
SLOW = replace(WORKING, slow=SlowAnswers((300,) * 4, (1,) * 4, (0xFFF,) * 4))
WENT_BACK = OrderOutcome(
    ReleaseOrder(OrderRequest("1", OrderKind.TRIAL, reason="300 of 300 failed"), "ams", WALL_S),
    WALL_S,
    DeployResult(("web2",), "r1"),
    seen="0 of 90 failed",
)
WENT_FORWARD = replace(WENT_BACK, result=None, error=OrderError("FM1", "it fails too"))


@pytest.mark.parametrize(
    "obstacle",
    [
        {"watch": replace(WATCH, has_tried=True)},
        {"watch": replace(WATCH, previous="")},
        {"wall_s": WALL_S + WATCH_S},
        {"status": None},
        {"status": replace(STATUS, customers="stopped")},
        {"dependencies": [DependencyState("payments", answers=False, evidence="HTTP 503")]},
        {"overview": build_overview(replace(FAILING, failed_slices=0b111))},
        {"overview": build_overview(replace(FAILING, failed_slices=0xFF0))},
        {"overview": build_overview(replace(FAILING, errors=10**400))},
        {"overview": build_overview(replace(FAILING, good=-300))},
    ],
)
def test_each_obstacle_prevents_a_trial(obstacle: dict[str, Any]) -> None:
    usual: dict[str, Any] = {"watch": WATCH, "overview": build_overview(FAILING), "status": STATUS, "wall_s": WALL_S}
    assert find_trial_reason(**usual).startswith("300 of 300 requests for 1 page got a server error")
    assert find_trial_reason(**usual | obstacle) == ""


def build_pages(counts_by_page: dict[int, AnswerCounts], *, is_timed: bool = False) -> EntryOverview:
    pages = tuple(
        PageAnswers(page, (MachineAnswers("web2", counts, counts),)) for page, counts in counts_by_page.items()
    )
    entries = heard(report("web2", answers=EntryAnswers("1", 0.25, pages, is_timed)), ago_s=0.0)
    return replace(WELL, entries=entries)


@pytest.mark.parametrize(
    ("before", "during", "verdicts"),
    [
        pytest.param({8: WORKING}, {8: WORKING}, [True, True], id="every page was tried"),
        pytest.param({8: WORKING}, {}, [None, True], id="a used page was not asked for"),
        pytest.param({}, {8: AnswerCounts(errors=1, failed_groups=1)}, [None, True], id="one new error"),
        pytest.param({}, {8: AnswerCounts(errors=3, failed_groups=1)}, [None, True], id="a rare page fails"),
        pytest.param({8: WORKING}, {8: AnswerCounts(errors=3, failed_groups=1)}, [False, False], id="a busy one does"),
        pytest.param({8: WORKING}, {8: AnswerCounts(60, 40, 0xFF, 0xFF)}, [False, False], id="a page often fails"),
        pytest.param({8: WORKING}, {8: AnswerCounts(6, 4, 0xF, 0xF)}, [None, True], id="a page may often fail"),
        pytest.param({8: FAILING}, {8: FAILING}, [True, True], id="a page fails in both"),
        pytest.param({OTHER_PAGES: WORKING}, {OTHER_PAGES: WORKING}, [None, True], id="there are quiet pages"),
        pytest.param(
            {OTHER_PAGES: WORKING},
            {OTHER_PAGES: replace(WORKING, errors=4, failed_groups=0b111)},
            [None, True],
            id="one of the quiet pages fails",
        ),
    ],
)
def test_the_previous_release_must_show_that_it_serves_the_other_pages(
    before: dict[int, AnswerCounts], during: dict[int, AnswerCounts], verdicts: list[bool | None]
) -> None:
    observation = SwitchObservation(["web2"], ["web1"], build_pages({PAGE: FAILING} | before))
    observation.add_overview(build_pages({PAGE: WORKING} | during), 1.0)
    judgements = (observation.judge_trial(elapsed_s) for elapsed_s in (30.0, 90.0))
    assert [verdict and verdict.is_better for verdict in judgements] == verdicts


@pytest.mark.parametrize(("other_page", "is_better"), [(WORKING, True), (FAILING, False)], ids=["works", "fails"])
def test_a_faster_previous_release_is_better_only_if_it_serves_the_other_pages(
    other_page: AnswerCounts, *, is_better: bool
) -> None:
    suspicion = Suspicion(Symptom.SLOW_PAGES, "", (PAGE,), is_repeated=True)
    watch = replace(WATCH, baseline=(PageBaseline(PAGE, good=300, slow_ms=400),), suspicion=suspicion)
    observation = SwitchObservation(["web2"], ["web1"], build_pages({PAGE: SLOW, 8: WORKING}, is_timed=True))
    observation.add_overview(build_pages({PAGE: WORKING, 8: other_page}, is_timed=True), 10.0)
    verdict = observation.judge_speed(10.0, watch)
    assert (verdict.is_better, verdict.needs_repeat) == (is_better, False)
    assert ("fails on other pages" in verdict.seen) != is_better


def test_an_entry_that_does_not_time_its_answers_gives_no_usual_speed() -> None:
    def find_slow_ms(*, is_timed: bool) -> int:
        answers = EntryAnswers("1", 5.0, (PageAnswers(PAGE, (MachineAnswers("web2", WORKING),)),), is_timed)
        overview = replace(WELL, entries=heard(report("web2", answers=answers), ago_s=0.0))
        return begin_watch("r2", "r1", overview, WALL_S).baseline[0].slow_ms

    assert (find_slow_ms(is_timed=True), find_slow_ms(is_timed=False)) == (400, 0)


def test_the_baseline_survives_the_store() -> None:
    watch = begin_watch("r2", "r1", build_overview(WORKING), WALL_S - 60)
    assert codec.load(ReleaseWatch, codec.dump(watch)) == replace(WATCH, baseline=(PageBaseline(PAGE, 300, 0.0, 400),))


def test_the_machine_with_the_customers_goes_first() -> None:
    assert order_by_customers(["web1", "web2"], build_overview(WORKING)) == ["web2", "web1"]
    assert order_by_customers(["web1", "web2"], build_overview(AnswerCounts(good=3))) == ["web1", "web2"]


@pytest.mark.parametrize(
    ("alerts", "at_home", "in_flight"),
    [
        ("", True, True),
        ('first_aid = "never"', True, True),
        ('rollback = "in-flight"', False, True),
        ('first_aid = "always"\nrollback = "never"', False, False),
    ],
)
def test_a_bad_release_goes_back_unless_the_file_forbids_it(alerts: str, *, at_home: bool, in_flight: bool) -> None:
    nodes = "".join(f'[nodes.n{number}]\nhost = "10.0.0.{number}"\n' for number in (1, 2, 3))
    config = parse_config(f'[cluster]\nname = "shop"\n{nodes}[alerts]\n{alerts}')
    assert [is_rollback_automatic(config, is_flying=flying) for flying in (False, True)] == [at_home, in_flight]


def test_errors_are_linked_to_their_deploy() -> None:
    findings = build_status(ReleasesRecord(watch=WATCH), FAILING).findings
    (finding,) = (finding for finding in findings if finding.code == "FM875")
    assert "the deploy of r2" in finding.what
    assert finding.remedy == "flightmode rollback"


@pytest.mark.parametrize(
    ("trial", "code", "level"), [(WENT_BACK, "FM876", AlertLevel.WARNING), (WENT_FORWARD, "FM877", AlertLevel.ALARM)]
)
def test_people_are_told_of_a_trial_until_the_next_deploy(trial: OrderOutcome, code: str, level: AlertLevel) -> None:
    def list_signals(*outcomes: OrderOutcome) -> list[tuple[AlertLevel, bool]]:
        signals = signals_from_status(build_status(ReleasesRecord(outcomes=outcomes)))
        return [(signal.level, trial.seen in signal.cause) for signal in signals if signal.code == code]

    deploy = replace(WENT_BACK, order=ReleaseOrder(OrderRequest("2", OrderKind.DEPLOY), "owner", WALL_S))
    assert list_signals(trial) == [(level, True)]
    assert list_signals(trial, deploy) == []
    assert list_signals(replace(trial, wall_s=WALL_S - 90_000)) == []


def test_an_alarm_names_the_way_forward_while_the_previous_release_fails() -> None:
    def list_signals(*history: str) -> list[tuple[AlertLevel, bool]]:
        watch = ReturnWatch("r2-x", "r1", WALL_S, counted_wall_s=WALL_S, harm="3 of 3 failed")
        status = build_status(ReleasesRecord(deploys=DeployRecord(history=history), return_watch=watch))
        signals = (signal for signal in signals_from_status(status) if signal.code == "FM878")
        return [(signal.level, "`flightmode deploy --commit r2`" in signal.cause) for signal in signals]

    assert list_signals("r1") == [(AlertLevel.ALARM, True)]
    assert list_signals("r1", "r3") == []


def test_a_trial_that_awaits_its_repeat_is_no_alarm() -> None:
    record = ReleasesRecord(outcomes=(WENT_FORWARD,), watch=replace(WATCH, awaits_repeat=True))
    assert "FM877" not in {finding.code for finding in build_status(record).findings}


def test_a_trial_that_a_catch_up_has_finished_has_gone_back() -> None:
    order = replace(WENT_BACK.order, request=replace(WENT_BACK.order.request, release="r1"))
    record = ReleasesRecord(deploys=DeployRecord(history=("r1",)), outcomes=(replace(WENT_FORWARD, order=order),))
    assert {finding.code for finding in build_status(record).findings} & {"FM876", "FM877"} == {"FM876"}


def test_a_failed_trial_s_finding_quotes_none_of_the_application_s_output() -> None:
    trial = replace(WENT_FORWARD, error=OrderError("FM1", "r1 is not healthy on web2:\nKeyError: 'password'"))
    findings = build_status(ReleasesRecord(outcomes=(trial,))).findings
    (finding,) = (finding for finding in findings if finding.code == "FM877")
    assert "; r1 is not healthy on web2; " in finding.what
    assert "password" not in repr(finding)


def test_preflight_mentions_a_watch_without_stopping_the_flight() -> None:
    (finding,) = advise_on_watch(ReleasesRecord(watch=WATCH), WALL_S, is_automatic=True)
    assert "r2" in finding.what
    assert show_finding("release", finding).go
    assert not list(advise_on_watch(ReleasesRecord(watch=WATCH), WALL_S + WATCH_S, is_automatic=True))


class FailingSite:
    """Answers like nodes whose entry has a new look with errors each time."""

    def __init__(self, status: Status = STATUS, *, is_failing: bool = True) -> None:
        self._latest = AnswerCounts(errors=2, failed_groups=1) if is_failing else None
        self._status = status
        self._looks = 0

    async def get_from_all(self, path: str) -> tuple[list[NodeResponse], dict[str, Any]]:
        self._looks += 1
        overview = build_overview(WORKING, self._latest, self._looks)
        answer = replace(self._status, age_s=0.0) if path == "/status" else overview
        return [NodeResponse("ams", 200, codec.to_data(answer))], {}


@pytest.mark.slow
async def test_the_judge_finds_harm_only_where_the_customers_are() -> None:
    judge = CustomerJudge(cast(ClusterClient, FailingSite()), lambda _: None)
    assert await judge.find_harm(["web1"], ["web2"]) == ""
    assert "against 0 of 300 in the minute before" in await judge.find_harm(["web2"], ["web1"])


@pytest.mark.slow
async def test_the_judge_does_not_blame_a_release_for_the_database_s_outage() -> None:
    judge = CustomerJudge(cast(ClusterClient, FailingSite(replace(STATUS, customers="stopped"))), lambda _: None)
    assert await judge.find_harm(["web2"], ["web1"]) == ""


TASKS_WATCH = replace(WATCH, suspicion=Suspicion(Symptom.FAILED_TASKS, "", tasks=("mail",), failures_per_minute=30))


@pytest.mark.parametrize(
    ("release", "counts", "is_repeated", "verdict"),
    [
        ("r1", TaskCounts("mail", succeeded=9), False, (False, True)),
        ("r1", TaskCounts("mail", succeeded=9), True, (True, False)),
        ("r1", TaskCounts("other", failed=30, failed_slices=0xFF), True, (True, False)),
        ("r1", TaskCounts("mail", failed=30, failed_slices=0xFF), True, (False, False)),
        ("r2", TaskCounts("mail", succeeded=9), True, (False, False)),
    ],
)
async def test_the_judge_compares_tasks_only_when_all_machines_have_the_previous_release(
    monkeypatch: pytest.MonkeyPatch, release: str, counts: TaskCounts, *, is_repeated: bool, verdict: tuple[bool, bool]
) -> None:
    monkeypatch.setattr(customer_judge, "time", SimpleNamespace(monotonic=count(step=5.0).__next__))
    monkeypatch.setattr(customer_judge, "_TASKS_POLL_S", 0.0)
    machines = (StatusAppMachine("web2", True, release, (), None, TaskReport(20.0, (counts,))),)
    site = FailingSite(replace(STATUS, app=machines), is_failing=False)
    judge = CustomerJudge(cast(ClusterClient, site), lambda _: None, build_overview(WORKING))
    watch = replace(TASKS_WATCH, suspicion=replace(TASKS_WATCH.suspicion, is_repeated=is_repeated))
    assert await judge.judge_trial(["web2"], ["web1"], watch) is None
    judged = await judge.judge_trial(["web2"], [], watch)
    assert (judged.is_better, judged.needs_repeat) == verdict


@pytest.mark.parametrize("others", [["web1"], []])
async def test_a_trial_for_tasks_ends_if_pages_fail_with_the_previous_release(
    monkeypatch: pytest.MonkeyPatch, others: list[str]
) -> None:
    monkeypatch.setattr(customer_judge, "time", SimpleNamespace(monotonic=count().__next__))
    monkeypatch.setattr(customer_judge, "_TASKS_POLL_S", 0.0)
    judge = CustomerJudge(cast(ClusterClient, FailingSite()), lambda _: None, build_overview(WORKING))
    verdict = await judge.judge_trial(["web2"], others, TASKS_WATCH)
    assert (verdict.is_better, verdict.needs_repeat, "server error" in verdict.seen) == (False, False, True)


def test_slow_pages_are_linked_to_their_deploy() -> None:
    watch = replace(WATCH, baseline=(PageBaseline(PAGE, good=300, slow_ms=400),))
    findings = build_status(ReleasesRecord(watch=watch), SLOW).findings
    (finding,) = (finding for finding in findings if finding.code == "FM875")
    assert "300 of 300 requests for 1 page took over 0.4 s" in finding.what
