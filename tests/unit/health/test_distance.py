"""The round trips in `status`, and the timings that they need."""

from dataclasses import replace

import pytest

from flightmode.api.routes.build_status_response import build_cluster_status, encode_status
from flightmode.health.latency_checks import check_timing_vs_latency
from flightmode.model.cluster.heartbeat import RoundTrip
from flightmode.model.cluster.latency_timing_rules import FARTHEST_S, find_too_short_timings
from flightmode.model.cluster.view import View
from tests.unit.cli.show_setup import drawn
from tests.unit.views import NOW_S, POLICY, member, seen, store, view


def apart(to_standby_ms: int, to_witness_ms: int) -> View:
    trips = (RoundTrip("fra", to_standby_ms), RoundTrip("wit", to_witness_ms))
    records = (member("ams", round_trips=trips), member("fra"), member("wit"))
    return view(store=store(*map(seen, records)))


def shown(about: View) -> str:
    return drawn(encode_status(build_cluster_status(about, None, NOW_S)))


def test_status_says_what_the_standby_s_distance_costs_a_commit() -> None:
    status = build_cluster_status(apart(40, 12), None, NOW_S)
    assert status.green
    assert status.nodes[0].round_trips_ms == {"fra": 40, "wit": 12}
    assert shown(apart(40, 12)).splitlines()[-2:] == [
        "the round trip between ams and fra is 40 ms: each commit takes that much longer, so one "
        "connection makes at most 25 commits a second",
        "the round trip between ams and wit is 12 ms",
    ]


def test_only_the_witness_may_be_far() -> None:
    assert "between ams and fra is under 1 ms" in shown(apart(0, 30))


def test_nodes_in_one_place_get_no_line() -> None:
    assert "round trip" not in shown(apart(1, 4))


def test_a_node_that_is_too_far_is_named() -> None:
    assert build_cluster_status(apart(20, 150), None, NOW_S).green
    (finding,) = build_cluster_status(apart(20, 151), None, NOW_S).findings
    assert finding.code == "FM690"
    assert "between ams and wit is 151 ms" in finding.what


def test_the_defaults_fit_the_longest_distance() -> None:
    assert find_too_short_timings(POLICY, FARTHEST_S) == {}


@pytest.mark.parametrize(
    ("name", "least_s"),
    [
        ("ttl_s", 2.5),
        ("member_fresh_s", 1.9),
        ("handover_patience_s", 1.3),
        ("standby_silent_s", 1),
    ],
)
def test_a_timing_that_is_too_short_is_named_with_its_least_value(name: str, least_s: float) -> None:
    measured = {("ams", "fra"): 0.1, ("ams", "wit"): 0.01}
    assert list(check_timing_vs_latency(replace(POLICY, **{name: least_s}), measured)) == []
    short = replace(POLICY, **{name: least_s - 0.1})
    (finding,) = check_timing_vs_latency(short, measured)
    assert finding.code == "FM691"
    assert finding.what.endswith(f"100 ms, which needs at least timing.{name} = {least_s:g}")


def test_short_timings_are_fine_in_one_place() -> None:
    assert find_too_short_timings(replace(POLICY, ttl_s=1.0), 0.004) == {}


def test_the_application_s_distance_needs_no_timing() -> None:
    assert list(check_timing_vs_latency(POLICY, {("web", "ams"): 0.3})) == []
