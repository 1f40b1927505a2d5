"""The topology that the data path receives."""

from dataclasses import replace

from flightmode.model.cluster.cluster_state import Handover
from flightmode.model.cluster.view import StoreView
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.wal.lsn import Lsn
from flightmode.proxy.topology import (
    ProxyOutlook,
    ReadableStandby,
    TopologyUpdate,
    build_topology_update,
    update_caught_up_times,
)
from tests.unit.views import NOW_S, POLICY, POSITION, STATE, member, seen, store


def outlook(of: StoreView | None = None, now_s: float = NOW_S) -> ProxyOutlook:
    return ProxyOutlook(now_s, POLICY, store() if of is None else of)


def told(of: StoreView | None = None, caught_up_s: dict[str, float] | None = None) -> TopologyUpdate:
    moments = update_caught_up_times({}, outlook(of)) if caught_up_s is None else caught_up_s
    news = build_topology_update(outlook(of), 9, moments)
    assert news is not None
    return news


def test_a_healthy_cluster_has_a_primary_and_a_standby_without_lag() -> None:
    follower = ReadableStandby("fra", 0, 0.0, str(POSITION))
    assert told() == TopologyUpdate(4, 9, "ams", (follower,), "bootstrap")


def test_without_a_state_there_is_nothing_to_tell() -> None:
    assert build_topology_update(outlook(store(state=None)), 9, {}) is None


def test_a_primary_that_is_about_to_stop_is_told_so_and_stays_the_primary() -> None:
    """Running transactions may finish.  A proxy that took the primary for lost would abort them."""
    news = told(store(seen(member("ams", parting=True)), seen(member("fra"))))
    assert (news.primary, news.parting, news.writable_node) == ("ams", True, None)
    assert news.as_json()["parting"] is True
    assert news.reason == "ams is about to be stopped"
    assert told().writable_node == "ams"


def test_a_primary_whose_agent_died_as_it_was_about_to_stop_serves() -> None:
    """Without a standby, nothing else ends `parting`, so clients would be held for no reason."""
    said_long_ago = seen(member("ams", parting=True), ago_s=10.0)
    assert told(store(said_long_ago, seen(member("fra")))).writable_node == "ams"


def test_who_is_no_primary_any_more_parts_no_more() -> None:
    """The old primary's stale record must not affect the next leader."""
    state = replace(STATE, term=5, leader="fra", previous="ams", sync=())
    promoted = member("fra", run=PostgresRunState.PRIMARY, term=5, streaming=False, following=None)
    news = told(store(seen(member("ams", parting=True)), seen(promoted), state=state))
    assert (news.primary, news.parting) == ("fra", False)


def test_during_a_handover_nobody_takes_writes() -> None:
    news = told(store(state=replace(STATE, handover=Handover("fra", "switchover"))))
    assert news.primary is None
    assert news.reason == "ams is handing over to fra"


def test_a_new_leader_is_told_once_it_takes_writes_in_its_term() -> None:
    state = replace(STATE, term=5, leader="fra", previous="ams", sync=())
    claimed = store(seen(member("ams", run=PostgresRunState.STOPPED)), seen(member("fra", term=5)), state=state)
    assert told(claimed).primary is None
    promoted = member("fra", run=PostgresRunState.PRIMARY, term=5, streaming=False, following=None)
    serving = store(seen(member("ams", run=PostgresRunState.STOPPED)), seen(promoted), state=state)
    assert told(serving).primary == "fra"
    assert told(serving).term == 5


def test_the_old_term_s_primary_is_not_taken_for_the_new_one() -> None:
    state = replace(STATE, term=5, leader="ams", previous="fra", sync=())
    assert told(store(state=state)).primary is None


def test_the_age_of_a_standby_s_data_counts_from_when_it_last_had_everything() -> None:
    behind = store(seen(member("ams")), seen(member("fra", replayed=Lsn(POSITION - 4096))))
    (follower,) = told(behind, {"fra": NOW_S - 7.5}).standbys
    assert follower.lag_s == 7.5
    assert follower.lag_bytes == 4096


def test_a_standby_that_never_was_seen_to_have_everything_is_not_offered() -> None:
    behind = store(seen(member("ams")), seen(member("fra", replayed=Lsn(1))))
    assert told(behind).standbys == ()


def test_a_standby_that_does_not_stream_ages_although_nobody_may_have_written() -> None:
    alone = store(seen(member("ams")), seen(member("fra", streaming=False)))
    assert update_caught_up_times({"fra": NOW_S - 3}, outlook(alone)) == {"fra": NOW_S - 3}
    streaming = update_caught_up_times({"fra": NOW_S - 3}, outlook())
    assert streaming == {"fra": NOW_S}


def test_a_standby_that_is_silent_or_shut_is_not_offered() -> None:
    silent = store(seen(member("ams")), seen(member("fra"), ago_s=60))
    shut = store(seen(member("ams")), seen(member("fra", admits_clients=False)))
    assert told(silent, {"fra": NOW_S}).standbys == ()
    assert told(shut, {"fra": NOW_S}).standbys == ()


def test_a_silent_leader_takes_no_writes_after_its_ttl() -> None:
    silent = store(state_changed_s=NOW_S - POLICY.ttl_s - 0.1)
    assert told(silent).primary is None


def test_when_etcd_answers_again_the_leader_has_its_ttl_to_say_so() -> None:
    """Another node may write to etcd before the leader.  That must not abort all transactions."""
    back = store(state_changed_s=NOW_S - 3600, answers_since_s=NOW_S - 0.1)
    assert told(back).primary == "ams"
    late = store(state_changed_s=NOW_S - 3600, answers_since_s=NOW_S - POLICY.ttl_s - 0.1)
    assert told(late).primary is None


def test_while_etcd_is_away_reads_go_on_at_the_standby() -> None:
    members = (seen(member("ams"), ago_s=61), seen(member("fra"), ago_s=61))
    away = store(*members, reachable=False, read_s=NOW_S - 60)
    assert [each.node for each in told(away, {"fra": NOW_S - 60}).standbys] == ["fra"]
