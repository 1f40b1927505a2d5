"""Tests which etcd member the client asks next, and that it rejects stale answers."""

import itertools

import pytest

from flightmode.store.etcd_endpoint_selection import EtcdEndpoints, FreshnessFloor
from flightmode.store.etcd_messages import EtcdHeader, MalformedEtcdAnswer


def three() -> EtcdEndpoints:
    return EtcdEndpoints(("a", "b", "c"), probe_every_s=10.0)


def turns(endpoints: EtcdEndpoints, now_s: float, count: int = 4) -> list[tuple[str, float]]:
    return list(itertools.islice(endpoints.schedule_read_attempts(now_s, alone_s=0.2), count))


def test_the_order_is_the_configured_one_at_first() -> None:
    assert three().urls_by_preference() == ("a", "b", "c")


def test_the_one_that_answered_last_is_asked_first() -> None:
    endpoints = three()
    endpoints.prefer("c", now_s=0.0)
    assert endpoints.urls_by_preference() == ("c", "a", "b")


def test_one_that_failed_is_asked_last_until_it_answers() -> None:
    endpoints = three()
    endpoints.record_failure("a", now_s=0.0)
    assert endpoints.urls_by_preference() == ("b", "c", "a")
    endpoints.record_failure("b", now_s=0.0)
    assert endpoints.urls_by_preference() == ("c", "a", "b")
    endpoints.prefer("a", now_s=0.0)
    assert endpoints.urls_by_preference() == ("a", "c", "b")


def test_when_all_failed_the_one_that_failed_first_is_asked_first() -> None:
    endpoints = three()
    for url in ("a", "b", "c"):
        endpoints.record_failure(url, now_s=0.0)
    assert endpoints.urls_by_preference() == ("a", "b", "c")
    endpoints.record_failure("a", now_s=0.0)
    assert endpoints.urls_by_preference() == ("b", "c", "a")


def test_the_failure_of_one_that_is_not_the_best_leaves_the_best() -> None:
    endpoints = three()
    endpoints.record_failure("b", now_s=0.0)
    assert endpoints.urls_by_preference() == ("a", "c", "b")


def test_a_read_probes_the_preferred_one_now_and_then() -> None:
    endpoints = three()
    endpoints.record_failure("a", now_s=100.0)
    assert turns(endpoints, 109.9) == [("b", 0.2), ("c", 0.2), ("a", 0.2), ("b", 0.2)]
    assert turns(endpoints, 110.0)[:2] == [("a", 0.1), ("b", 0.2)]
    assert turns(endpoints, 110.1)[0] == ("b", 0.2)
    assert turns(endpoints, 120.0)[0] == ("a", 0.1)


def test_writes_never_begin_with_the_probed_one() -> None:
    endpoints = three()
    endpoints.record_failure("a", now_s=100.0)
    turns(endpoints, 110.0)
    assert endpoints.urls_by_preference()[0] == "b"


def test_a_read_goes_round_without_end() -> None:
    assert [url for url, _ in turns(three(), 0.0, 7)] == ["a", "b", "c", "a", "b", "c", "a"]


@pytest.mark.parametrize("urls", [(), ("a", "a")])
def test_no_endpoint_or_one_given_twice_is_refused(urls: tuple[str, ...]) -> None:
    with pytest.raises(ValueError, match="endpoint"):
        EtcdEndpoints(urls, probe_every_s=10.0)


HEADER = EtcdHeader(cluster_id=7, member_id=1, raft_term=3, revision=42)


def test_the_floor_rises_with_what_is_known() -> None:
    floor = FreshnessFloor().advance(HEADER)
    assert floor == FreshnessFloor(7, 3, 42)
    assert floor.advance(EtcdHeader(7, 2, 2, 41)) == floor
    assert floor.advance(EtcdHeader(7, 2, 4, 50)) == FreshnessFloor(7, 4, 50)
    floor.check(HEADER)


@pytest.mark.parametrize(
    "header",
    [
        EtcdHeader(8, 1, 3, 42),
        EtcdHeader(7, 1, 2, 42),
        EtcdHeader(7, 1, 3, 41),
        EtcdHeader(8, 1, 9, 99),
    ],
)
def test_an_answer_from_another_cluster_or_from_the_past_is_refused(header: EtcdHeader) -> None:
    with pytest.raises(MalformedEtcdAnswer):
        FreshnessFloor().advance(HEADER).check(header)


def test_an_answer_that_carries_no_revision_is_judged_by_the_rest() -> None:
    FreshnessFloor().advance(HEADER).check(EtcdHeader(7, 1, 3, 0))
