"""What a node knows of etcd's content when some of it can't be read."""

import asyncio
from dataclasses import replace

from flightmode.model.cluster.cluster_state import CommitMode, RequestKind
from flightmode.model.cluster.view import LastRenewal
from flightmode.store import codec, keys
from flightmode.store.port import Put, StoreSnapshot
from flightmode.store.read_freshness_tracker import StoreViewTracker
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.decide.views import FRA, STANDBY, SYNC, member, request

CLUSTER = "main"
SWITCHOVER_REQUEST = request(RequestKind.SWITCHOVER)
GOOD = {
    keys.state(CLUSTER): codec.dump(SYNC),
    keys.member(CLUSTER, "fra"): codec.dump(member(FRA, STANDBY)),
    keys.request(CLUSTER, "switchover"): codec.dump(SWITCHOVER_REQUEST),
}
OF_A_NEWER_VERSION = {
    keys.member(CLUSTER, "ber"): codec.dump(member(FRA, STANDBY)).replace(b"standby", b"asleep"),
    keys.request(CLUSTER, "dance"): codec.dump(SWITCHOVER_REQUEST).replace(b"switchover", b"dance"),
    keys.requests_prefix(CLUSTER) + "junk": b"\x00",
}


def read(tracker: StoreViewTracker, cluster: MemoryCluster, content: dict[str, bytes]) -> None:
    cluster.commit((), tuple(Put(key, value) for key, value in content.items()))
    asyncio.run(tracker.read())


def made() -> tuple[MemoryCluster, StoreViewTracker]:
    cluster = MemoryCluster()
    return cluster, StoreViewTracker(MemoryStore(cluster), CLUSTER, lambda: 1000.0)


def test_members_and_requests_that_cannot_be_read_are_passed_over_and_told() -> None:
    cluster, tracker = made()
    read(tracker, cluster, GOOD | OF_A_NEWER_VERSION)
    view = tracker.view
    assert view.reachable
    assert view.state == SYNC
    assert [seen.member.name for seen in view.members] == ["fra"]
    assert view.requests == (SWITCHOVER_REQUEST,)
    assert view.unreadable == ("members/ber", "requests/dance", "requests/junk")


def test_a_member_that_becomes_readable_counts_from_then_on() -> None:
    cluster, tracker = made()
    spoilt = {key: OF_A_NEWER_VERSION[keys.member(CLUSTER, "ber")] for key in list(GOOD)[1:2]}
    read(tracker, cluster, GOOD | spoilt)
    assert tracker.view.members == ()
    read(tracker, cluster, GOOD)
    (seen,) = tracker.view.members
    assert (seen.member.name, seen.changed_s) == ("fra", 1000.0)
    assert tracker.view.unreadable == ()


def test_what_was_written_is_known_before_it_is_read() -> None:
    """etcd may be gone before the next read.

    A doubtful swap on the same revision can't win now.
    """
    cluster, tracker = made()
    read(tracker, cluster, GOOD)
    before = tracker.view.state_revision
    tracker.record_uncertain_write(before, SYNC)
    alone = replace(SYNC, mode=CommitMode.SOLO, sync=())
    tracker.record_confirmed_write(alone, before + 1)
    view = tracker.view
    assert (view.state, view.state_revision, view.in_doubt) == (alone, before + 1, None)
    assert view.saw_change


def test_of_a_state_that_cannot_be_read_nothing_is_known() -> None:
    cluster, tracker = made()
    read(tracker, cluster, GOOD)
    read(tracker, cluster, {keys.state(CLUSTER): codec.dump(SYNC).replace(b'"sync"', b'"quorum"', 1)})
    assert not tracker.view.reachable
    assert tracker.view.state == SYNC, "what was last known"


def test_a_swap_that_is_read_back_counts_from_the_read_before_it_was_first_sent() -> None:
    """No node can have seen the renewal earlier, and either of two equal attempts may have won."""
    cluster, now_s = MemoryCluster(), [1000.0]
    tracker = StoreViewTracker(MemoryStore(cluster), CLUSTER, lambda: now_s[0])
    read(tracker, cluster, GOOD)
    renewal = replace(SYNC, renewal=SYNC.renewal + 1)
    revision = tracker.view.state_revision
    tracker.record_uncertain_write(revision, renewal)
    for now_s[0] in (1001.0, 1002.0):
        asyncio.run(tracker.read())
        assert tracker.view.in_doubt == revision
        tracker.record_uncertain_write(revision, renewal)
    read(tracker, cluster, {keys.state(CLUSTER): codec.dump(renewal)})
    assert tracker.view.in_doubt is None
    assert tracker.renewed == LastRenewal(SYNC.term, 1000.0, solo=False)


def test_what_somebody_else_wrote_confirms_nothing() -> None:
    cluster, tracker = made()
    read(tracker, cluster, GOOD)
    tracker.record_uncertain_write(tracker.view.state_revision, replace(SYNC, renewal=SYNC.renewal + 1))
    other = replace(SYNC, leader="fra", term=SYNC.term + 1)
    read(tracker, cluster, {keys.state(CLUSTER): codec.dump(other)})
    assert (tracker.view.in_doubt, tracker.renewed) == (None, None)


class Slow(MemoryStore):
    """A store whose reads take 0.9 s of simulated time."""

    def __init__(self, cluster: MemoryCluster, now_s: list[float]) -> None:
        super().__init__(cluster)
        self._now_s = now_s

    async def read(self, prefix: str) -> StoreSnapshot:
        self._now_s[0] += 0.9
        return await super().read(prefix)


def test_a_silence_counts_from_the_answer_and_not_from_the_question() -> None:
    """The leader may have sent the renewal after the read began, so its lease ends later (I8)."""
    cluster, now_s = MemoryCluster(), [1000.0]
    tracker = StoreViewTracker(Slow(cluster, now_s), CLUSTER, lambda: now_s[0])
    read(tracker, cluster, GOOD)
    assert (tracker.view.read_s, tracker.view.state_changed_s) == (1000.0, 1000.9)


def test_a_store_that_has_gone_back_does_not_count_as_one_that_answers() -> None:
    """The store came from a backup, so the leader it names may lack later commits (I2, I10)."""
    cluster, tracker = made()
    read(tracker, cluster, GOOD)
    read(tracker, cluster, {keys.state(CLUSTER): codec.dump(replace(SYNC, renewal=41))})
    restored = MemoryCluster()
    tracker.switch_store(MemoryStore(restored))
    read(tracker, restored, {keys.state(CLUSTER): codec.dump(replace(SYNC, leader="fra"))})
    assert not tracker.view.reachable
    assert tracker.state == replace(SYNC, renewal=41)


def test_what_a_node_said_before_the_first_look_is_old() -> None:
    """That node may be long dead, so a new agent must not hand over to it (I9)."""
    cluster, tracker = made()
    read(tracker, cluster, GOOD)
    (seen,) = tracker.view.members
    assert seen.changed_s < 0
    said = codec.dump(replace(seen.member, disk_free=0.4))
    read(tracker, cluster, {keys.member(CLUSTER, "fra"): said})
    assert tracker.view.members[0].changed_s == 1000.0
