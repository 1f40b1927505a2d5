"""What `provision` says about the round trips that its port check has measured."""

from dataclasses import replace

import pytest

from flightmode.errors import HostUnfit
from flightmode.operations.checks.network_latency import check_round_trips
from flightmode.operations.local.progress_events import Caution
from flightmode.provision.network.port_check import PortRoundTrip
from tests.unit.provision.network.port_check_setup import Answers, checked
from tests.unit.provision.plan_setup import CONFIG

BETWEEN = PortRoundTrip("fra", "ams", (400.0, 25.0))


def test_each_distance_is_shown_with_its_cost() -> None:
    said: list[object] = []
    trips = (
        BETWEEN,
        PortRoundTrip("ams", "fra", (31.0,)),
        PortRoundTrip("web", "ams", (0.3,)),
        PortRoundTrip("web", "fra", (200.0,)),
        PortRoundTrip("ams", "wit", (12.0,)),
    )
    check_round_trips(CONFIG, trips, {"ams", "fra", "web", "wit"}, said.append)
    assert said == [
        "the round trip between ams and fra is 25 ms: each commit takes that much longer, so one "
        "connection makes at most 40 commits a second",
        "the round trip between web and fra is 200 ms: each statement takes that much longer while fra is the primary",
        "the round trip between wit and ams is 12 ms: a failover takes longer",
    ]


def test_a_timing_that_does_not_fit_a_new_machine_is_refused() -> None:
    timing = CONFIG.timing.model_copy(update={"ttl_s": 2.0})
    hasty = CONFIG.model_copy(update={"timing": timing})
    with pytest.raises(HostUnfit, match=r"needs at least timing\.ttl_s = 2\.5"):
        check_round_trips(hasty, [replace(BETWEEN, samples_ms=(100.0,))], {"fra"}, lambda _: None)


async def test_a_new_node_that_is_too_far_is_refused() -> None:
    with pytest.raises(HostUnfit, match="between ams and fra is 180 ms"):
        await checked(Answers("", "", ""), Answers("new", "trip 10.0.0.1 180000", ""))


async def test_a_running_cluster_that_is_too_far_apart_can_still_be_provisioned() -> None:
    _, said = await checked(Answers("", "", ""), Answers("", "trip 10.0.0.1 180000", ""))
    (caution,) = (each for each in said if isinstance(each, Caution))
    assert "between ams and fra is 180 ms" in caution.text


async def test_a_round_trip_that_could_not_be_measured_is_named() -> None:
    _, said = await checked(Answers("new\nufw", "", ""), Answers("new\nufw", "", ""))
    (caution,) = (each for each in said if isinstance(each, Caution))
    assert "the round trip is unknown between ams and fra" in caution.text
