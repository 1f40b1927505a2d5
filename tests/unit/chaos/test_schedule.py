"""The seed determines the schedule, and no round injects more faults than I9 allows."""

from itertools import islice
from random import Random

import pytest

from chaos.nemeses import BY_NAME
from chaos.nemeses.nemesis import ALL, STORAGE
from chaos.schedule import Plan, Strike, commits_go_on, family, rounds, takes_hosts

MANY = 2000


def plans(seed: int, count: int = MANY) -> list[Plan]:
    return list(islice(rounds(seed, BY_NAME), count))


def names(plan: Plan) -> tuple[tuple[str, str, float], ...]:
    return tuple((s.nemesis.name, s.role, s.dice.random()) for s in plan.strikes)


def test_a_seed_is_a_schedule() -> None:
    assert [names(plan) for plan in plans(7, 50)] == [names(plan) for plan in plans(7, 50)]
    assert [names(plan) for plan in plans(7, 50)] != [names(plan) for plan in plans(8, 50)]


def test_no_kind_of_fault_is_forgotten() -> None:
    struck = {strike.nemesis.name for plan in plans(1, len(BY_NAME)) for strike in plan.strikes}
    assert struck == set(BY_NAME)


@pytest.mark.slow
def test_two_faults_strike_one_host_only() -> None:
    pairs = [plan for plan in plans(3) if len(plan.strikes) == 2]
    assert MANY // 5 < len(pairs) < MANY // 2
    for plan in pairs:
        one, other = plan.strikes
        assert family(one.nemesis) != family(other.nemesis)
        elsewhere = {"switchover", "storage"} & {family(one.nemesis), family(other.nemesis)}
        assert elsewhere or one.role == other.role


@pytest.mark.slow
def test_a_host_is_lost_while_the_backups_cannot_be_reached() -> None:
    struck = [plan.strikes for plan in plans(3) if STORAGE in {s.role for s in plan.strikes}]
    assert any(s.role == "primary" and takes_hosts(s.nemesis) for pair in struck for s in pair)


@pytest.mark.slow
def test_beside_what_strikes_all_no_host_is_struck() -> None:
    for plan in plans(4):
        if any(strike.role == ALL for strike in plan.strikes):
            kinds = {family(s.nemesis) for s in plan.strikes}
            assert len(kinds - {"switchover", "storage"}) == 1


@pytest.mark.slow
def test_the_disk_of_a_host_without_power_is_left_alone() -> None:
    for plan in plans(5):
        families = {family(strike.nemesis) for strike in plan.strikes}
        assert not families >= {"disk", "power"}
        assert not families >= {"disk", "etcd"}


@pytest.mark.slow
def test_who_is_frozen_or_waits_for_its_disk_is_not_upgraded() -> None:
    """Such a process could neither exit nor start (seeds 92 and 95)."""
    for plan in plans(6):
        families = {family(strike.nemesis) for strike in plan.strikes}
        assert "upgrade" not in families or families.isdisjoint({"pause", "disk"})


def test_who_is_alone_and_then_loses_its_host_keeps_everybody_waiting() -> None:
    """In the opposite order, the primary has no time to switch to mode solo."""

    def go_on(*kinds: str) -> bool:
        return commits_go_on([Strike(BY_NAME[kind], "primary", Random(1)) for kind in kinds])

    assert not go_on("partition-standby", "disk-stall")
    assert go_on("disk-stall", "partition-standby")
    assert go_on("partition-standby", "kill-postmaster")
    assert go_on("disk-stall")
