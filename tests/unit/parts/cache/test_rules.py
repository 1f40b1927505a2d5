"""As what a server and a Sentinel start."""

from dataclasses import replace

import pytest

from flightmode.model.app.cache import CacheObservation, CacheServerState, CacheSettings
from flightmode.parts.cache.rules.startup_role import (
    DelayCacheStart,
    StartCacheServer,
    decide_server_start,
    may_be_promoted,
    render_sentinel_state,
)
from tests.unit.caches import AMS, CACHE, FRA, PRIMARY, REPLICA, WIT, seen

RESTARTED = CacheServerState(FRA, follows=AMS)
STARTS: dict[str, tuple[CacheObservation, bool, float, StartCacheServer | None]] = {
    "one Sentinel is no majority": (seen(names=(AMS,)), True, 999, None),
    "an old primary follows": (seen(names=(AMS, FRA, FRA)), True, 0, StartCacheServer(FRA)),
    "a Sentinel knows of a failover": (seen(names=(AMS, AMS, FRA)), True, 999, None),
    "a failover has begun": (seen(is_failing_over=True), True, 999, None),
    "the other is a primary": (seen(CacheServerState(FRA)), True, 999, None),
    "the survivor goes first": (seen(REPLICA), True, 29, None),
    "but not for ever": (seen(REPLICA), True, 30, StartCacheServer()),
    "both have restarted": (seen(RESTARTED), True, 0, StartCacheServer()),
    "the last one with data": (seen(names=(AMS, AMS)), True, 0, StartCacheServer()),
    "emptied, beside data": (seen(RESTARTED), False, 999, None),
    "emptied, and the other is silent": (seen(), False, 999, None),
    "a new cache": (seen(replace(RESTARTED, is_empty=True)), False, 0, StartCacheServer()),
}


@pytest.mark.parametrize("case", STARTS)
def test_a_server_is_the_primary_only_if_it_is_named_and_wipes_nobody(case: str) -> None:
    now, has_data, waited_s, expected = STARTS[case]
    found = decide_server_start(AMS, now, has_data=has_data, waited_s=waited_s)
    assert found == expected or (expected is None and isinstance(found, DelayCacheStart))


@pytest.mark.parametrize(
    ("server", "had_data", "waited_s", "expected"),
    [
        (PRIMARY, False, 0, True),
        (REPLICA, False, 0, True),
        (replace(REPLICA, is_saving=True), True, 999, False),
        (replace(RESTARTED, is_loading=True), True, 999, False),
        (RESTARTED, False, 999, False),
        (RESTARTED, True, 119, False),
        (RESTARTED, True, 120, True),
    ],
)
def test_a_replica_can_be_promoted_only_with_data(
    server: CacheServerState, had_data: bool, waited_s: float, expected: bool
) -> None:
    assert may_be_promoted(server, had_data=had_data, waited_s=waited_s) is expected


def test_a_sentinel_keeps_the_latest_primary_and_forgets_removed_peers() -> None:
    def state(before: str, now: CacheObservation) -> str:
        return render_sentinel_state(CacheSettings(WIT, "redis-server", CACHE, ()), before, now)

    alone = seen(names=())
    assert f"monitor cache {AMS} 6380 2\n" in state("", alone)
    assert f"monitor cache {FRA} " in state("", seen(CacheServerState(FRA), names=()))
    before = state("", seen(names=(FRA,), epoch=4)).replace("current-epoch 4", "current-epoch 6")
    before = before.replace("leader-epoch cache 0", "leader-epoch cache 5")
    assert f"monitor cache {FRA} " in before
    assert f"known-replica cache {AMS} " in before
    dead = "sentinel known-sentinel cache 10.0.0.7 26379 abc\n"
    assert state(before + dead, alone) == state(before, seen(epoch=3)) == before
    assert before.count("known-sentinel") == 2
    assert f"monitor cache {AMS} " in state(before, seen(epoch=7))


def test_a_sentinel_takes_no_value_from_a_torn_line() -> None:
    settings, now = CacheSettings(WIT, "redis-server", CACHE, ()), seen(names=(FRA,))
    whole = render_sentinel_state(settings, "", now)
    for size in range(len(whole)):
        for padding in ("", "\0" * 9, "\0" * 9 + "\n"):
            assert render_sentinel_state(settings, whole[:size] + padding, now) == whole


def test_a_primary_with_damaged_data_lets_even_a_restarted_replica_go_first() -> None:
    def starts(now: CacheObservation, waited_s: float) -> bool:
        return decide_server_start(AMS, now, has_data=True, waited_s=waited_s, is_damaged=True) == StartCacheServer()

    assert not starts(seen(RESTARTED), 179)
    assert not starts(seen(), 179)
    assert starts(seen(RESTARTED), 180)
    assert starts(seen(replace(RESTARTED, is_empty=True)), 0)
