"""When etcd is compacted or defragmented, and which member goes first."""

from dataclasses import replace

import pytest

from flightmode.decide.etcd_upkeep import EtcdChore, EtcdUpkeepTask, etcd_quota_warnings, next_upkeep_task
from flightmode.model.cluster.etcd_space import EtcdMemberSpace, EtcdSpace
from tests.unit.decide.views import ABSENT, WIT, follower, leader, member, seen, store

MB = 1 << 20
QUOTA = 512 * MB


def room(**gaps_mb: int) -> EtcdSpace:
    """Return an etcd that wit leads.  Each member's file has 20 MB of data plus the given gaps."""
    sizes = {"ams": 0, "fra": 0, "wit": 0} | gaps_mb
    members = (EtcdMemberSpace(name, (20 + gaps) * MB, gaps * MB) for name, gaps in sizes.items())
    return EtcdSpace(QUOTA, "wit", tuple(members))


def test_small_gaps_are_left() -> None:
    assert next_upkeep_task(leader(), room(ams=60, fra=60, wit=60)) is None


def test_one_member_at_a_time_closes_its_gaps_and_who_leads_etcd_is_the_last() -> None:
    assert next_upkeep_task(leader(), room(ams=80, fra=80, wit=80)) == EtcdUpkeepTask(EtcdChore.DEFRAGMENT, "ams")
    assert next_upkeep_task(leader(), room(fra=80, wit=80)) == EtcdUpkeepTask(EtcdChore.DEFRAGMENT, "fra")


def test_who_leads_etcd_first_hands_that_over_and_not_to_the_primarys_host() -> None:
    assert next_upkeep_task(leader(), room(wit=80)) == EtcdUpkeepTask(EtcdChore.MOVE, "fra")
    moved = replace(room(wit=80), leader="fra")
    assert next_upkeep_task(leader(), moved) == EtcdUpkeepTask(EtcdChore.DEFRAGMENT, "wit")


def test_while_a_member_is_away_nobody_closes_gaps() -> None:
    away = room(ams=80)
    assert next_upkeep_task(leader(), replace(away, members=away.members[:2])) is None
    assert next_upkeep_task(leader(), replace(away, leader=None)) is None


def test_while_anything_is_suspect_nobody_closes_gaps() -> None:
    suspicious = leader(store=store(members=(seen(member(WIT, ABSENT, suspects=3)),)))
    assert next_upkeep_task(suspicious, room(ams=80)) is None
    assert next_upkeep_task(leader(store=store(reachable=False)), room(ams=80)) is None
    assert next_upkeep_task(follower(), room(ams=80)) is None


def test_a_full_etcd_forgets_closes_gaps_and_is_opened_again() -> None:
    """A full etcd refuses renewals, so the last swap is in doubt."""
    refused = leader(store=store(reachable=False, in_doubt=90))
    full = replace(room(), full=True)
    history = replace(full, members=tuple(replace(each, size=QUOTA) for each in full.members))
    assert next_upkeep_task(refused, history) == EtcdUpkeepTask(EtcdChore.FORGET)
    gappy = replace(room(ams=490, wit=490), full=True)
    assert next_upkeep_task(refused, gappy) == EtcdUpkeepTask(EtcdChore.DEFRAGMENT, "ams")
    assert next_upkeep_task(refused, full) == EtcdUpkeepTask(EtcdChore.REOPEN)


def test_a_full_etcd_that_has_forgotten_closes_gaps_that_it_has_not_counted() -> None:
    """etcd counts freed space only at its next writes, and a full etcd accepts none."""
    refused = leader(store=store(reachable=False, in_doubt=90))
    ams, fra, wit = room().members
    full = replace(room(), full=True)
    uncounted = replace(fra, size=QUOTA, uncounted=True)
    others = (replace(ams, uncounted=True), wit)
    assert next_upkeep_task(refused, replace(full, members=(uncounted, *others))) == EtcdUpkeepTask(
        EtcdChore.DEFRAGMENT, "fra"
    )
    closed = replace(uncounted, uncounted=False)
    assert next_upkeep_task(refused, replace(full, members=(closed, *others))) == EtcdUpkeepTask(EtcdChore.FORGET)
    assert next_upkeep_task(refused, replace(full, members=others)) == EtcdUpkeepTask(EtcdChore.REOPEN)


def test_a_full_etcd_waits_for_nobody_who_is_away() -> None:
    """If it waited for the absent leader, no node could lead until a person stepped in."""
    refused = store(reachable=False, in_doubt=90)
    full = replace(room(fra=80), full=True)
    without = replace(full, members=full.members[1:])
    assert next_upkeep_task(follower(store=refused), without) == EtcdUpkeepTask(EtcdChore.DEFRAGMENT, "fra")
    assert next_upkeep_task(follower(store=refused), full) is None, "the leader does it"


@pytest.mark.parametrize(("gaps_mb", "told"), [(230, []), (236, ["etcd on fra has filled 50% "])])
def test_a_member_that_has_filled_half_of_its_quota_is_told(gaps_mb: int, told: list[str]) -> None:
    here = replace(follower(), store_room=room(ams=500, fra=gaps_mb))
    assert [each.partition("of")[0] for each in etcd_quota_warnings(here)] == told
