"""When the cache's primary can stop without losing writes."""

from dataclasses import replace

import pytest

from flightmode.model.app.cache import CacheObservation, CacheServerState
from flightmode.parts.cache.rules.planned_stop import list_lagging_replicas, list_stop_needs
from tests.unit.caches import AMS, CACHE, FRA, PRIMARY, REPLICA, THREE_SERVERS, WHOLE, seen

ON_FRA = ["a working replica on fra"]
CASES = {
    "the replica follows": (WHOLE, []),
    "it is silent": (seen(PRIMARY), ON_FRA),
    "it has lost its link": (seen(PRIMARY, replace(REPLICA, is_synced=False)), ON_FRA),
    "it is an old primary": (seen(PRIMARY, CacheServerState(FRA), candidates=()), ON_FRA),
    "it can't be promoted yet": (seen(PRIMARY, replace(REPLICA, is_promotable=False), candidates=()), ON_FRA),
    "a third server is silent": (replace(WHOLE, cache=THREE_SERVERS), ["a working replica on wit"]),
    "two Sentinels are silent": (seen(PRIMARY, REPLICA, names=(AMS,)), ["a majority of its Sentinels"]),
    "another server is the primary": (seen(names=(FRA,) * 3), []),
    "there is no other server": (replace(seen(PRIMARY), cache=replace(CACHE, nodes=CACHE.nodes[::2])), []),
}


@pytest.mark.parametrize(("observed", "needs"), CASES.values(), ids=CASES)
def test_what_a_stop_needs(observed: CacheObservation, needs: list[str]) -> None:
    assert list_stop_needs(AMS, observed) == needs


@pytest.mark.parametrize("observed", [seen(REPLICA), seen(names=()), seen(replace(PRIMARY, is_loading=True))])
def test_only_a_primary_that_stays_broken_may_stop_without_a_replica(observed: CacheObservation) -> None:
    assert list_stop_needs(AMS, observed, down_for_s=9) == ["a primary that serves"]
    assert list_stop_needs(AMS, observed, down_for_s=10) == []


def test_a_replica_lags_unless_it_shows_the_offset() -> None:
    assert list_lagging_replicas(10, {"a": 9, "b": 10, "c": 11, "d": None}) == ["a", "d"]
