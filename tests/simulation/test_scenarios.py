"""Named scenarios: one or two faults each, and the outcome that they must have."""

from dataclasses import replace

import pytest

from flightmode.model.cluster.cluster_state import CommitMode
from simulator.conditions import Weather, fair
from simulator.fault import Fault
from simulator.history import Acknowledged, Answered, BecamePrimary, CopyBegan, Parted, PermissionEnded, StateChanged
from simulator.run import Plan, Result, run
from tests.simulation.stories import AT_S, began_s, gap_s, leaders, play, rules, states, story


def _seeds(count: int, *, in_core: int) -> list[object]:
    """Return the seeds from 1.  The later ones run in the extended tier."""
    later = (pytest.param(seed, marks=pytest.mark.slow) for seed in range(in_core + 1, count + 1))
    return [*range(1, in_core + 1), *later]


@pytest.mark.slow
def test_a_cluster_comes_up_in_mode_sync_and_stays_there() -> None:
    result = play(lasts_s=30.0)
    assert [state.mode for _, state in states(result)] == [CommitMode.SOLO, CommitMode.SYNC]
    begun = [each for each in rules(result, "ams") if each.startswith("leading: start:")]
    assert len(begun) == 1, "a job that ended during a look was begun twice"


def test_a_switchover_takes_less_than_a_second() -> None:
    result = play(Fault(AT_S, "ask", other="switchover"))
    assert leaders(result) == ["ams", "fra"]
    assert gap_s(result, AT_S) < 1.5
    assert states(result)[-1][1].sync == ("ams",)
    waited = [each for each in rules(result, "ams") if each.endswith("waiting for the job: stop")]
    assert waited == [], "a look before the stop was over made the one that matters late"


@pytest.mark.slow
def test_the_old_primary_is_promotable_soon_after_a_switchover() -> None:
    result = play(Fault(AT_S, "ask", other="switchover"), lasts_s=AT_S + 5.0)
    back_s = next(at_s for at_s, state in states(result) if state.sync == ("ams",))
    assert back_s - began_s(result, 2) < 1.5


@pytest.mark.slow
def test_a_primary_stops_only_after_a_slow_etcd_has_the_news_for_the_proxies() -> None:
    faults = Fault(AT_S, "ask", other="switchover"), Fault(AT_S, "store slow", "", 12.0, amount=0.8)
    results = [run(Plan(seed, fair(), faults, lasts_s=AT_S + 20.0)) for seed in range(1, 9)]
    assert not [broken for result in results for broken in result.violations]
    said = [each.said for result in results for each in result.history.of(Parted)]
    assert len(said) >= len(results) // 2, "too few switchovers came as far as the stop"
    assert all(said)


@pytest.mark.slow
@pytest.mark.parametrize("later_s", [0.72, 0.8, 0.9, 1.0])
def test_who_leads_since_a_moment_is_not_restarted_for_the_standby_that_it_was(
    later_s: float,
) -> None:
    """A deputy asks to restart the standby just as a switchover makes it the leader."""
    result = play(
        Fault(AT_S, "ask", other="switchover"),
        Fault(AT_S + later_s, "ask as deputy", "fra", other="restart"),
    )
    assert leaders(result) == ["ams", "fra"]
    told = [rule for rule in rules(result, "fra") if rule.startswith("request: ")]
    assert [rule.split(": ")[1] for rule in told] == ["refused"]


@pytest.mark.slow
def test_writes_go_on_until_the_target_of_a_switchover_has_nearly_caught_up() -> None:
    """The target lags by 183 MB on a link of 25 MB/s.  Writes continue while it catches up."""
    behind = Fault(AT_S - 1.0, "narrow link", "fra", 30.0, amount=25.0)
    much = Fault(AT_S, "write much", "ams", amount=183.0)
    result = play(behind, much, Fault(AT_S + 0.1, "ask", other="switchover", amount=30.0))
    assert leaders(result) == ["ams", "fra"]
    assert AT_S + 6.5 < began_s(result, 2) < AT_S + 10.0
    assert any(rule.startswith("switchover: catch up: fra lacks") for rule in rules(result, "ams"))
    assert began_s(result, 2) - stopped_s(result, "ams") < 1.0


@pytest.mark.slow
def test_a_target_that_does_not_catch_up_costs_no_writes() -> None:
    behind = Fault(AT_S - 1.0, "narrow link", "fra", 40.0, amount=2.0)
    much = Fault(AT_S, "write much", "ams", amount=183.0)
    result = play(behind, much, Fault(AT_S + 0.1, "ask", other="switchover"), lasts_s=70.0)
    assert leaders(result) == ["ams"]
    assert not list(result.history.of(Parted))
    (ended,) = result.history.of(Answered)
    assert "did not catch up in time; writes continued" in ended.why


@pytest.mark.slow
def test_the_last_of_the_wal_may_take_longer_than_the_patience_with_others() -> None:
    """The sessions write 80 MB while PostgreSQL stops, and the link carries 20 MB/s."""
    result = play(
        Fault(AT_S - 1.0, "narrow link", "fra", 30.0, amount=20.0),
        Fault(AT_S - 1.0, "write at the end", "ams", 30.0, amount=80.0),
        Fault(AT_S, "ask", other="switchover"),
    )
    assert leaders(result) == ["ams", "fra"]
    assert gap_s(result, AT_S) < 6.0


@pytest.mark.slow
def test_a_target_that_gets_no_more_is_given_up_at_once() -> None:
    result = play(
        Fault(AT_S - 1.0, "narrow link", "fra", 30.0, amount=20.0),
        Fault(AT_S - 1.0, "write at the end", "ams", 30.0, amount=80.0),
        Fault(AT_S, "ask", other="switchover"),
        Fault(AT_S + 1.5, "cut", "ams", 20.0, other="fra"),
    )
    assert leaders(result) == ["ams"]
    assert gap_s(result, AT_S) < 8.0


def stopped_s(result: Result, node: str) -> float:
    return next(each.at_s for each in result.history.of(Parted) if each.node == node)


def test_a_killed_postmaster_is_handed_over_at_once() -> None:
    result = play(Fault(AT_S, "kill postgres", "ams"))
    assert leaders(result) == ["ams", "fra"]
    assert began_s(result, 2) < AT_S + 0.5


@pytest.mark.slow
@pytest.mark.parametrize("seed", _seeds(10, in_core=3))
def test_a_standby_takes_over_beside_the_last_processes_of_the_dead_primary(seed: int) -> None:
    """Their commits in progress may be acknowledged until the standby detaches, not later (I3)."""
    weather = replace(fair(), orphans=1.0)
    fault = Fault(AT_S, "kill postgres", "ams")
    result = run(Plan(seed, weather, (fault,), lasts_s=AT_S + 8.0))
    assert not result.violations
    assert leaders(result) == ["ams", "fra"]
    assert began_s(result, 2) < AT_S + 0.2


@pytest.mark.slow
@pytest.mark.parametrize("etcd_slow_s", [0.0, 0.3])
@pytest.mark.parametrize("seed", _seeds(10, in_core=3))
def test_a_postmaster_that_dies_under_a_look_is_handed_over_too(seed: int, etcd_slow_s: float) -> None:
    """The walsenders die before the agent's session does.  The standby must not count as lost.

    This holds even if etcd is slow just then: waiting for etcd doesn't count as time between two
    observations.
    """
    at_s = AT_S + 0.137 * seed
    fault = Fault(at_s, "kill postgres in a look", "ams", amount=etcd_slow_s)
    result = run(Plan(seed, fair(), (fault,), lasts_s=at_s + 8.0))
    assert not result.violations
    assert leaders(result) == ["ams", "fra"]
    assert began_s(result, 2) < at_s + (1.0 if etcd_slow_s == 0 else 3.0)


@pytest.mark.slow
@pytest.mark.parametrize("lives_s", [0.01, 0.03, 0.06, 0.5])
@pytest.mark.parametrize("seed", _seeds(3, in_core=1))
def test_a_standby_that_comes_and_goes_and_takes_nothing_is_lost(seed: int, lives_s: float) -> None:
    """Each WAL receiver dies before it writes anything.  Connecting alone is no sign of life."""
    fault = Fault(AT_S, "fail receivers", "fra", 15.0, amount=lives_s)
    result = run(Plan(seed, fair(), (fault,), lasts_s=AT_S + 40.0))
    assert not result.violations
    assert leaders(result) == ["ams"]
    assert gap_s(result, AT_S) < 3.5
    assert states(result)[-1][1].sync == ("fra",), "and it is back when it takes WAL again"


def test_a_lost_primary_is_replaced_when_its_time_is_over() -> None:
    result = play(Fault(AT_S, "power", "ams", 15.0), fast=False)
    assert leaders(result) == ["ams", "fra"]
    assert 4.0 < began_s(result, 2) - AT_S < 5.5
    assert states(result)[-1][1].sync == ("ams",)


def test_a_primary_that_is_cut_off_stops_before_it_is_replaced() -> None:
    result = play(Fault(AT_S, "cut", "ams", 15.0), fast=False)
    assert leaders(result) == ["ams", "fra"]
    (ended,) = (each for each in result.history.of(PermissionEnded) if each.primary)
    assert (ended.node, ended.why) == ("ams", "deadline")
    assert ended.at_s < began_s(result, 2)


@pytest.mark.slow
def test_a_standby_that_its_primary_has_outgrown_starts_anew_and_can_take_over() -> None:
    result = play(Fault(AT_S, "outgrow", "fra"), Fault(AT_S + 20, "power", "ams", 15.0))
    assert any(rule.startswith("following: outgrown:") for rule in rules(result, "fra"))
    assert leaders(result) == ["ams", "fra"]
    assert gap_s(result, AT_S + 19) < 2.5


@pytest.mark.slow
@pytest.mark.parametrize("later_s", [0.0, 0.2, 0.4, 0.6, 0.8])
def test_a_lost_standby_costs_a_moment_and_no_change_of_leader(later_s: float) -> None:
    """The primary probes itself before it drops the standby.  That must never add a delay."""
    result = play(Fault(AT_S + later_s, "power", "fra", 15.0))
    assert leaders(result) == ["ams"]
    assert gap_s(result, AT_S) < 1.0


def test_a_cut_between_the_database_nodes_is_a_degrade_and_no_failover() -> None:
    result = play(Fault(AT_S, "cut", "ams", 15.0, other="fra"))
    assert leaders(result) == ["ams"]
    assert CommitMode.SOLO in [state.mode for at_s, state in states(result) if at_s > AT_S]


@pytest.mark.slow
def test_a_lost_witness_costs_nothing() -> None:
    result = play(Fault(AT_S, "cut", "wit", 15.0))
    assert [state.mode for _, state in states(result)] == [CommitMode.SOLO, CommitMode.SYNC]
    assert gap_s(result, AT_S) < 1.5


@pytest.mark.slow
def test_a_leader_alone_outlives_an_outage_of_the_store() -> None:
    result = play(Fault(AT_S, "power", "fra", 30.0), Fault(AT_S + 8, "etcd all", lasts_s=15.0))
    assert leaders(result) == ["ams"]
    assert not [each for each in result.history.of(PermissionEnded) if each.primary]


def test_an_added_standby_is_waited_for_while_the_swap_is_in_doubt() -> None:
    """The leader sends the swap that adds the standby and is cut off.  etcd applies it later."""
    result = play(Fault(0.5, "hold swap", "ams", 14.0, other="sync", amount=4.0))
    assert leaders(result) == ["ams", "fra"]
    (ended,) = (each for each in result.history.of(PermissionEnded) if each.primary)
    assert ended.at_s < began_s(result, 2)


def test_a_degrade_that_arrives_after_a_claim_is_lost() -> None:
    result = play(
        Fault(AT_S, "cut", "ams", 20.0, other="fra"),
        Fault(AT_S, "hold swap", "ams", 14.0, other="solo", amount=9.0),
    )
    assert leaders(result) == ["ams", "fra"]


@pytest.mark.slow
def test_a_degrade_that_arrives_before_a_claim_prevents_it() -> None:
    result = play(
        Fault(AT_S, "cut", "ams", 20.0, other="fra"),
        Fault(AT_S, "hold swap", "ams", 14.0, other="solo", amount=1.0),
    )
    assert leaders(result) == ["ams"]


def test_all_three_lose_power_and_come_back() -> None:
    off = [Fault(AT_S, "power", name, lasts_s) for name, lasts_s in (("ams", 9.0), ("fra", 3.0), ("wit", 5.0))]
    result = play(*off)
    assert set(leaders(result)) <= {"ams", "fra"}


def test_nobody_takes_over_in_a_pause() -> None:
    result = play(
        Fault(AT_S, "ask", other="pause", amount=15.0),
        Fault(AT_S + 3, "kill postgres", "ams"),
        lasts_s=60.0,
    )
    assert all(at_s > AT_S + 15 for at_s, state in states(result) if state.term > 1)


@pytest.mark.slow
def test_a_primary_whose_successor_is_gone_starts_again_in_place() -> None:
    result = play(Fault(AT_S, "hang agent", "fra", 12.0), Fault(AT_S + 0.5, "kill postgres", "ams"))
    assert leaders(result) == ["ams"]
    assert gap_s(result, AT_S) < 8.0


@pytest.mark.slow
def test_a_promotion_that_hangs_gives_the_term_back() -> None:
    result = play(
        Fault(AT_S - 1, "stick promotion", "fra"),
        Fault(AT_S, "kill postgres", "ams"),
    )
    assert leaders(result) == ["ams", "fra", "ams"]


@pytest.mark.slow
def test_a_standby_is_promotable_soon_after_one_loss_and_late_if_it_flaps() -> None:
    cuts = [Fault(AT_S + 8 * i, "cut", "ams", 2.6, other="fra") for i in range(3)]
    result = play(*cuts, lasts_s=60.0)
    assert leaders(result) == ["ams"]
    first, second = (at_s for at_s, state in states(result) if state.mode is CommitMode.SYNC and at_s > AT_S)
    assert first < AT_S + 2.6 + 3.0
    assert second > cuts[1].at_s + 10.0


@pytest.mark.slow
def test_a_standby_that_flaps_before_it_is_promotable_stops_writes_only_twice() -> None:
    """While the fence hangs, commits wait for a returning standby, but etcd never records it."""
    cuts = [Fault(AT_S + 7 * i, "cut", "ams", 2.6, other="fra") for i in range(4)]
    result = play(*cuts, Fault(AT_S + 2, "hang fence", "ams", 28.0), lasts_s=60.0)
    assert gap_s(result, cuts[1].at_s) > 0.6
    assert gap_s(result, cuts[2].at_s) < 0.6


@pytest.mark.slow
def test_one_pause_of_the_standby_stops_writes_once() -> None:
    """It replies again before the WAL towards it is sent again."""
    result = play(Fault(AT_S, "freeze", "fra", 1.5))
    assert gap_s(result, AT_S) > 0.6
    assert gap_s(result, AT_S + 1.2) < 0.6


@pytest.mark.slow
def test_a_removal_that_etcd_answers_late_is_one_loss() -> None:
    result = play(Fault(AT_S - 1, "hold swap", "ams", 1.2, other="solo", amount=0.1), Fault(AT_S, "freeze", "fra", 2.0))
    (back_s,) = (at_s for at_s, state in states(result) if state.mode is CommitMode.SYNC and at_s > AT_S)
    assert back_s < AT_S + 6.0


@pytest.mark.slow
def test_the_death_of_an_agent_disturbs_nobody() -> None:
    result = play(Fault(AT_S, "kill agent", "ams", 2.0))
    assert leaders(result) == ["ams"]
    assert gap_s(result, AT_S) < 1.5


@pytest.mark.slow
def test_the_death_of_a_fence_is_the_death_of_postgres_and_is_handed_over() -> None:
    result = play(Fault(AT_S, "kill fence", "ams"))
    assert gap_s(result, AT_S) < 8.0


@pytest.mark.slow
def test_a_leader_whose_fence_stays_away_lets_the_standby_lead() -> None:
    result = play(Fault(AT_S, "kill fence", "ams", 20.0))
    assert leaders(result) == ["ams", "fra"]
    assert gap_s(result, AT_S) < 8.0


def test_what_a_leader_acknowledged_alone_survives_a_forced_failover_beside_the_copy() -> None:
    """The old leader must be cloned: a rewind would destroy commits that exist nowhere else."""
    result = play(
        Fault(AT_S, "cut", "fra", 4.0, other="ams"),
        Fault(AT_S + 3.0, "cut", "ams", 20.0),
        Fault(AT_S + 6.0, "ask", "fra", other="failover"),
    )
    assert leaders(result) == ["ams", "fra"]
    assert any(each.startswith("rejoin: clone") for each in rules(result, "ams"))
    assert states(result)[-1][1].passed_over == ()


@pytest.mark.slow
def test_a_person_can_bring_back_a_primary_whose_successor_is_lost() -> None:
    """An old primary waits to compare histories with the new one, but that one is lost."""
    result = play(
        Fault(AT_S, "power", "ams", 5.0),
        Fault(AT_S + 4.0, "power", "fra", 45.0),
        Fault(AT_S + 12.0, "ask", "ams", other="failover"),
    )
    assert leaders(result) == ["ams", "fra", "ams"]
    assert began_s(result, 3) < AT_S + 14.0


def test_a_machine_that_stood_still_does_not_lead_on() -> None:
    result = play(Fault(AT_S, "suspend", "ams", 12.0))
    assert leaders(result) == ["ams", "fra"]


@pytest.mark.slow
def test_a_starved_leader_acknowledges_nothing_after_the_claim() -> None:
    """PostgreSQL runs, but its agent and fence don't.  Only the detach stops acknowledgements."""
    result = play(Fault(AT_S, "starve", "ams", 12.0), weather=Weather(linger_s=0.6))
    assert leaders(result) == ["ams", "fra"]


@pytest.mark.slow
def test_a_lost_slot_is_made_again_also_in_the_term_of_the_first_copy() -> None:
    """A node that loses its slot in the term of its clone must not restart endlessly."""
    result = play(Fault(AT_S, "lose slot", "fra"))
    assert leaders(result) == ["ams"]
    assert states(result)[-1][1].sync == ("fra",)


@pytest.mark.slow
@pytest.mark.parametrize("away", [0.0, 1.0], ids=["there", "away"])
def test_a_standby_that_only_lacks_wal_is_copied_only_without_the_backups(away: float) -> None:
    result = play(
        Fault(AT_S, "power", "fra", 12.0),
        Fault(AT_S + 5.0, "lose slot", "fra"),
        weather=Weather(backups_away=away),
        backups=True,
    )
    copies = [fact.how for fact in result.history.of(CopyBegan) if fact.at_s > AT_S]
    assert copies == (["clone"] if away else ["refill"])
    assert states(result)[-1][1].sync == ("fra",)


@pytest.mark.slow
def test_a_failed_rewind_is_followed_by_one_copy() -> None:
    """After a failed rewind, a node must not clone again once a clone has succeeded."""
    result = play(
        Fault(AT_S, "kill postgres", "ams"),
        Fault(AT_S + 0.6, "cut", "ams", 3.0, other="fra"),
        weather=Weather(copy_slow_s=2.0),
    )
    copies = [each for each in rules(result, "ams") if each.startswith("rejoin: clone")]
    assert len(copies) <= 2
    assert len(list(result.history.of(BecamePrimary))) == 2


# ------------------------------------------------------------------ the fast path (S3.1)


@pytest.mark.slow
def test_a_lost_host_is_replaced_as_soon_as_two_nodes_miss_it() -> None:
    result = play(Fault(AT_S, "power", "ams", 15.0))
    assert leaders(result) == ["ams", "fra"]
    assert 1.2 < began_s(result, 2) - AT_S < 2.0
    assert " is lost: " in states(result)[-1][1].reason
    assert states(result)[-1][1].sync == ("ams",)


@pytest.mark.slow
@pytest.mark.parametrize("later_s", [0.0, 0.18, 0.36, 0.54, 0.72, 0.9])
def test_a_last_renewal_is_not_taken_for_a_later_one(later_s: float) -> None:
    """If the witness read the last renewal 0.5 s late, it would report the loss 0.5 s late."""
    result = play(Fault(AT_S + later_s, "power", "ams", 15.0))
    assert began_s(result, 2) - AT_S - later_s < 1.62


def test_a_primary_that_is_cut_off_acknowledges_nothing_while_it_is_replaced() -> None:
    """The old primary runs for seconds after the claim, and a local client keeps writing to it."""
    result = play(Fault(AT_S, "cut", "ams", 15.0))
    claimed_s = began_s(result, 2)
    (ended,) = (each for each in result.history.of(PermissionEnded) if each.primary)
    assert claimed_s - AT_S < 2.0 < ended.at_s - claimed_s
    acknowledged = [fact for fact in result.history.of(Acknowledged) if fact.node == "ams"]
    assert not [fact for fact in acknowledged if AT_S + 0.1 < fact.at_s < AT_S + 15]


def test_one_observer_is_not_enough() -> None:
    """Packets from ams reach wit but not fra.  ams continues in mode solo, with no failover."""
    result = play(Fault(AT_S, "one way", "ams", 12.0, other="fra"))
    assert leaders(result) == ["ams"]
    assert CommitMode.SOLO in [state.mode for at_s, state in states(result) if at_s > AT_S]


@pytest.mark.slow
def test_the_death_of_agent_and_witness_link_is_no_loss_of_the_host() -> None:
    """wit gets no sign of life, but fra still hears the fence.  So fra must wait for the ttl."""
    result = play(Fault(AT_S, "hang agent", "ams", 20.0), Fault(AT_S, "cut", "ams", 20.0, other="wit"))
    assert 4.0 < began_s(result, 2) - AT_S < 6.5
    assert "silent" in states(result)[-1][1].reason


@pytest.mark.slow
def test_streaming_wal_is_a_sign_of_life() -> None:
    """The leader's heartbeats and all of etcd are gone, but WAL still streams."""
    result = play(Fault(AT_S, "mute", "ams", 4.0), Fault(AT_S, "etcd all", lasts_s=3.0), lasts_s=40.0)
    assert leaders(result) == ["ams"]


@pytest.mark.slow
def test_renewals_are_a_sign_of_life() -> None:
    """No heartbeat gets through, and no WAL is written: the leader still renews."""
    result = play(Fault(AT_S, "mute", "ams", 10.0), lasts_s=40.0)
    assert leaders(result) == ["ams"]


@pytest.mark.slow
def test_a_host_that_comes_back_in_time_is_not_replaced() -> None:
    result = play(Fault(AT_S, "cut", "ams", 1.0))
    assert leaders(result) == ["ams"]
    assert gap_s(result, AT_S) < 3.0


# ------------------------------------------------------------------ the peer lease (S6)


def test_an_outage_of_all_of_etcd_costs_no_commit_while_the_database_nodes_talk() -> None:
    result = play(Fault(AT_S, "etcd all", lasts_s=60.0), lasts_s=90.0)
    assert leaders(result) == ["ams"]
    assert gap_s(result, AT_S) < 1.0
    assert not [each for each in result.history.of(PermissionEnded) if each.primary]


def test_without_etcd_and_without_its_standby_a_primary_stops() -> None:
    """The leader can't record mode solo, and can't rule out that the standby takes over."""
    result = play(Fault(AT_S, "etcd all", lasts_s=20.0), Fault(AT_S + 5.0, "cut", "fra", 15.0), lasts_s=60.0)
    (ended,) = (each for each in result.history.of(PermissionEnded) if each.primary)
    assert 4.0 < ended.at_s - (AT_S + 5.0) < 5.0


def test_who_has_promised_waits_until_the_promise_is_over() -> None:
    """etcd comes back for fra just when ams is lost."""
    result = play(Fault(AT_S, "etcd all", lasts_s=10.0), Fault(AT_S + 9.9, "power", "ams", 20.0))
    assert leaders(result) == ["ams", "fra"]
    assert 4.5 < began_s(result, 2) - (AT_S + 9.9) < 7.5


# ------------------------------------------------------------------ the deep probe (S10)


def test_a_hung_postmaster_is_replaced_within_eight_seconds() -> None:
    result = play(Fault(AT_S, "hang postmaster", "ams", 25.0), lasts_s=60.0)
    assert leaders(result) == ["ams", "fra"]
    assert 3.0 < began_s(result, 2) - AT_S < 8.0
    assert "leading: hung" in {each.partition(": PostgreSQL")[0] for each in rules(result, "ams")}


@pytest.mark.slow
def test_a_stalled_disk_is_replaced_within_eight_seconds() -> None:
    result = play(Fault(AT_S, "stall disk", "ams", 25.0), lasts_s=60.0)
    assert leaders(result) == ["ams", "fra"]
    assert began_s(result, 2) - AT_S < 8.0


@pytest.mark.slow
def test_a_disk_that_stalls_for_a_moment_is_waited_for() -> None:
    result = play(Fault(AT_S, "stall disk", "ams", 3.0))
    assert leaders(result) == ["ams"]


@pytest.mark.slow
def test_a_hung_postmaster_without_a_standby_is_left_alone() -> None:
    result = play(Fault(AT_S - 6, "power", "fra", 40.0), Fault(AT_S, "hang postmaster", "ams", 10.0))
    assert leaders(result) == ["ams"]
    assert len(list(result.history.of(BecamePrimary))) == 1


@pytest.mark.slow
def test_a_pause_keeps_nobody_beside_a_leader_that_was_forced() -> None:
    """ams was in mode solo and has no deadline.  It stops only when it learns of the new leader."""
    result = play(
        Fault(AT_S, "power", "fra", 8.0),
        Fault(AT_S + 7, "cut", "ams", 40.0),
        Fault(AT_S + 20, "ask", "fra", other="failover"),
        Fault(AT_S + 32, "ask", other="pause", amount=60.0),
        lasts_s=90.0,
    )
    assert leaders(result) == ["ams", "fra"]
    forced_s, hears_s = AT_S + 25, AT_S + 47
    beside = [f for f in result.history.of(Acknowledged) if f.node == "ams" and f.at_s > forced_s]
    assert beside, "it went on while it could not know"
    assert beside[-1].at_s < hears_s + 3.0


# ------------------------------------------------------------------ nodes come and go


@pytest.mark.slow
def test_a_standby_that_is_to_go_is_relieved_by_another_one() -> None:
    """The standby is removed from flightmode.toml, but streams until its machine is taken away."""
    exchange = Fault(AT_S, "exchange", "standby", 25.0)
    result = run(Plan(7, fair(), (exchange,), 50.0, three=True))
    assert result.violations == [], story(result)
    changes = [f for f in result.history.of(StateChanged) if f.new is not None]
    (gone,) = [f.new.sync for f in changes if f.new and f.at_s < AT_S][-1]
    after = [f for f in changes if f.new and f.at_s > AT_S and f.new.sync not in ((), (gone,))]
    assert after[0].at_s < AT_S + 6.0
    assert gap_s(result, AT_S) < 0.5, "and no commit waits for that"


@pytest.mark.slow
def test_the_only_standby_is_not_let_go_before_another_one_is_there() -> None:
    exchange = Fault(AT_S, "exchange", "fra", 25.0)
    result = play(exchange)
    assert leaders(result) == ["ams"]
    assert states(result)[-1][1].sync == ("fra",)
    assert all(state.mode is CommitMode.SYNC for at_s, state in states(result) if at_s > AT_S)
