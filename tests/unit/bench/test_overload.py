"""The overload bench plans what it says, and its figures count what a customer would."""

import math

import pytest

from bench.web.overload_cases import CASES, Case, Kind, compute_capacity, list_cases
from bench.web.overload_clients import OPEN, SERVED, Request
from bench.web.overload_drawn import draw_case
from bench.web.overload_figures import Figure, Recording, compute_figure, misses_goal
from bench.web.overload_https import BrokenResponse, Response, parse_response
from bench.web.overload_servers import SERVERS, SYNC, THREADS, Server
from bench.web.overload_sites import Side
from bench.web.overload_traffic import Visitors, Work
from bench.web.overload_waves import plan_waves

ALL_CASES = [case for server in SERVERS.values() for case in list_cases(server)]


def find_case(name: str, server: Server = THREADS) -> Case:
    return next(case for case in list_cases(server) if case.name == name)


def build_request(began_s: float, took_s: float, outcome: str = SERVED, **work: float) -> Request:
    return Request(began_s, Work(**work), is_added=False, took_s=took_s, outcome=outcome)


def test_a_flood_counts_late_refused_and_unanswered_requests_from_its_first_moment() -> None:
    warm_up = build_request(-1, 5)
    flooder = Request(1, Work(), is_added=True)
    missed = [build_request(0, 2.1), build_request(1, 0.1, "503"), build_request(9, math.inf, OPEN)]
    recording = Recording([warm_up, flooder, build_request(2, 1.9), *missed], 0, 10)
    figure = compute_figure(find_case("script"), recording)
    assert figure.value == 0.25
    assert misses_goal(find_case("script"), figure, None)
    assert not misses_goal(find_case("script", SYNC), figure, None)


def test_a_crowd_is_measured_by_the_work_of_its_timely_answers() -> None:
    timely = [build_request(second, 1, compute_s=1) for second in range(5)]
    wasted = [build_request(1, 3, compute_s=1), build_request(9.5, 1, compute_s=1)]
    assert compute_figure(find_case("crowd-3"), Recording([*timely, *wasted], 0, 10)).value == 5 / (2 * 10)


@pytest.mark.parametrize(("bad_seconds", "recovery_s"), [((), 0), ((8, 9, 14), 7), ((17,), 10), ((18,), math.inf)])
def test_a_site_has_recovered_after_its_last_bad_second(bad_seconds: tuple[int, ...], recovery_s: float) -> None:
    requests = [build_request(second + 0.5, 3 if second < 8 or second in bad_seconds else 0.1) for second in range(21)]
    assert compute_figure(find_case("stall"), Recording(requests, 0, 21)).value == recovery_s


def test_a_healthy_site_counts_a_long_polls_delay_and_is_compared_with_no_protection() -> None:
    polls = [build_request(0, 6, idle_s=5), build_request(0, 7.5, idle_s=5), build_request(8, math.inf, OPEN, idle_s=5)]
    case = find_case("long-polls")
    figure = compute_figure(case, Recording(polls, 0, 10))
    assert figure.value == 0.5
    assert misses_goal(case, figure, Figure(0.53, "", ""))
    assert not misses_goal(case, figure, Figure(0.51, "", ""))


@pytest.mark.parametrize("case", [case for case in ALL_CASES if case.name == "crowd-3"], ids=lambda case: case.label)
def test_a_crowd_has_the_size_in_its_name(case: Case) -> None:
    assert isinstance(case.added, Visitors)
    assert case.usual.per_s + case.added.per_s == pytest.approx(3 * compute_capacity(case.server, case.usual.pages))


def test_each_case_runs_once_on_a_side_and_none_disturbs_its_wave() -> None:
    waves = plan_waves(ALL_CASES, list(Side), parallel=6, most_per_s=500)
    trials = [trial for wave in waves for trial in wave]
    assert len(set(trials)) == len(trials)
    assert {trial.case for trial in trials if trial.side is Side.SCHEDULER} == set(ALL_CASES)
    assert {case.name for case in ALL_CASES} == set(CASES)
    for wave in waves:
        names = {trial.case.name for trial in wave}
        assert len(wave) <= (1 if names & {"cpu", "deploys"} else 6)
        assert len(names) == 1 or not any(trial.case.needs_cluster for trial in wave)


def test_a_seed_draws_the_same_sites_again_and_their_usual_traffic_fits() -> None:
    cases = [draw_case(7, number) for number in range(60)]
    assert cases == [draw_case(7, number) for number in range(60)]
    assert cases[0].usual != draw_case(8, 0).usual
    assert {case.kind for case in cases} == {Kind.FLOOD, Kind.CROWD, Kind.STALL, Kind.HEALTHY}
    assert all(case.usual.per_s <= 0.61 * compute_capacity(case.server, case.usual.pages) for case in cases)


@pytest.mark.parametrize(
    "rest", [b"Content-Length: 2\r\n\r\nok", b"Transfer-Encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\n"]
)
def test_a_response_that_is_cut_off_is_not_served(rest: bytes) -> None:
    received = b"HTTP/1.1 200 OK\r\n" + rest
    assert parse_response(received) == Response(SERVED, b"ok")
    for length in range(len(received)):
        with pytest.raises(BrokenResponse):
            parse_response(received[:length])
