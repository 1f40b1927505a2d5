"""Tracks what this node has read from the store, and when, by its own clock.

Every decision rests on one linearizable read (S1).  This module adds what a read doesn't show: when
each revision was first seen, and which of our swaps has an unknown outcome.  An unreadable state
counts as a store that doesn't answer.  An unreadable member or request is skipped.

A store that answers but takes no writes (it is over its quota, or its disks hang) is as useless as
a silent one: no node can renew, claim or record anything.  A reader recognizes it by a revision
that stands still.
"""

from collections.abc import Callable
from dataclasses import replace

from flightmode.errors import StoreError
from flightmode.model.cluster.cluster_state import ClusterRequest, ClusterState, CommitMode
from flightmode.model.cluster.member import MemberRecord, ObservedMember
from flightmode.model.cluster.view import LastRenewal, StoreView
from flightmode.model.wal.restorable_wal import RestorableWal
from flightmode.model.wal.timeline import StoredTimeline
from flightmode.store import codec, keys
from flightmode.store.port import Store, StoreEntry, StoreSnapshot

# In write intervals.  Every node writes each `renew_every_s`, but a write may come a little late.
_STANDS_STILL = 2.0


class StoreViewTracker:
    """Reads the cluster's keys and remembers what the store can't know."""

    def __init__(self, store: Store, cluster: str, now_s: Callable[[], float], writes_every_s: float = 1.0) -> None:
        """`now_s` returns the reader's CLOCK_BOOTTIME in seconds.

        `writes_every_s` is how often each node writes while the store accepts writes.
        """
        self._still_s = _STANDS_STILL * writes_every_s
        self._moved_s = now_s()
        self._store = store
        self._prefix = keys.cluster_prefix(cluster)
        self._key = keys.state(cluster)
        self._members_prefix = keys.members_prefix(cluster)
        self._requests_prefix = keys.requests_prefix(cluster)
        self._timeline_key = keys.archived_timeline(cluster)
        self._stored_timeline: StoredTimeline | None = None
        self._restorable_key = keys.restorable_wal(cluster)
        self._restorable: RestorableWal | None = None
        self._now_s = now_s
        self._view = StoreView(False, -1.0, None, 0, now_s(), None)
        self._seen: dict[str, ObservedMember] = {}
        self._requests: tuple[ClusterRequest, ...] = ()
        self._asked: dict[str, int] = {}
        """The keys of the requests, and when each was last changed."""
        self._unreadable: tuple[str, ...] = ()
        self.revision = 0
        """The store's revision as of the last answered read; 0: none was answered yet."""
        self._doubt: int | None = None
        self._doubted: tuple[ClusterState, float] | None = None
        """The state that the doubtful swap writes, and when the last read before it was sent."""
        self.renewed: LastRenewal | None = None

    @property
    def view(self) -> StoreView:
        """The last known view of the store."""
        return self._view

    @property
    def state(self) -> ClusterState | None:
        """The state as last read, or as last written by this node."""
        return self._view.state

    def cached_member(self, key: str) -> MemberRecord | None:
        """Return the member record that was last read at this key, or None."""
        seen = self._seen.get(key)
        return None if seen is None else seen.member

    def request_revision(self, key: str) -> int:
        """`mod_revision` of the request as last read; 0: there was none."""
        return self._asked.get(key, 0)

    def switch_store(self, store: Store) -> None:
        """Use another client of the same cluster from now on."""
        self._store = store

    def record_uncertain_write(self, expected_revision: int, ours: ClusterState | None = None) -> None:
        """Record that a swap that compared with this revision has an unknown outcome.

        `ours` is the state that it writes, if that makes this node the leader.  If a later read
        shows exactly that state, the swap succeeded.  It then counts as a renewal from when the
        read before it was sent, because no other node can have seen it earlier.  Without this, a
        slow store that applies every write would still fence the leader.
        """
        seen_s = self._view.read_s
        if self._doubt == expected_revision and self._doubted is not None:
            # An earlier attempt looks the same and may be the one that succeeds, so keep its time.
            seen_s = self._doubted[1]
        self._doubt = expected_revision
        known = self._view.state_revision == expected_revision
        self._doubted = (ours, seen_s) if ours is not None and known else None

    def record_confirmed_write(self, state: ClusterState, revision: int) -> None:
        """Record a confirmed swap of ours, so that no read is needed to know it.

        Any doubtful swap compared with the same revision, so it can no longer succeed.
        """
        self._doubt = self._doubted = None
        self._view = replace(
            self._view,
            state=state,
            state_revision=revision,
            state_changed_s=self._now_s(),
            in_doubt=None,
            saw_change=True,
            saw_term_begin=self._has_seen_term_begin(state),
        )

    async def read(self) -> StoreView:
        """One linearizable read.  Never raises: a store that does not answer is in the view."""
        sent_s = self._now_s()
        try:
            snapshot = await self._store.read(self._prefix)
            if snapshot.revision < self.revision:
                raise StoreError("the store answered with an older revision than before")
            self._view = self._update_view(snapshot, sent_s)
        except StoreError:
            self._view = _build_unreachable_view(self._view, self._doubt)
        return self._view

    def _update_view(self, snapshot: StoreSnapshot, sent_s: float) -> StoreView:
        if snapshot.revision != self.revision:
            self._decode_records(snapshot)
            self._moved_s = self._now_s()
        self.revision = snapshot.revision
        refuses = sent_s - self._moved_s > self._still_s
        entry = snapshot.entries.get(self._key)
        revision = 0 if entry is None else entry.mod_revision
        now_s = self._now_s()
        unchanged = self._view.read_s >= 0 and revision == self._view.state_revision
        state = self._view.state
        if not unchanged:
            state = None if entry is None else codec.load(ClusterState, entry.value)
        if self._doubt is not None and self._doubt != revision:
            if self._doubted is not None and self._doubted[0] == state:
                ours, seen_s = self._doubted
                self.renewed = LastRenewal(ours.term, seen_s, ours.mode is CommitMode.SOLO)
            self._doubt, self._doubted = None, None
        return StoreView(
            reachable=not refuses,
            read_s=sent_s,
            state=state,
            state_revision=revision,
            state_changed_s=self._view.state_changed_s if unchanged else now_s,
            in_doubt=self._doubt,
            members=tuple(self._seen.values()),
            saw_change=self._view.saw_change or (self._view.read_s >= 0 and not unchanged),
            saw_term_begin=self._has_seen_term_begin(state),
            requests=self._requests,
            unreadable=self._unreadable,
            answers_since_s=self._view.answers_since_s if self._view.reachable else now_s,
            first_read_s=sent_s if self._view.first_read_s is None else self._view.first_read_s,
            refuses_since_s=self._moved_s if refuses else None,
            stored_timeline=self._stored_timeline,
            restorable=self._restorable,
        )

    def _has_seen_term_begin(self, state: ClusterState | None) -> bool:
        before = self._view.state
        if state is None or before is None:
            return False
        return before.term < state.term or (self._view.saw_term_begin and before.term == state.term)

    def _decode_records(self, snapshot: StoreSnapshot) -> None:
        """Decode the members and the requests.  They only change with the revision."""
        ordered = sorted(snapshot.entries.items())
        self._seen, unreadable = self._decode_members(ordered, self._now_s())
        self._requests, unreadable_too = self._decode_requests(ordered)
        self._unreadable = (*unreadable, *unreadable_too)
        self._stored_timeline = codec.load_from_snapshot(StoredTimeline, snapshot, self._timeline_key)
        self._restorable = codec.load_from_snapshot(RestorableWal, snapshot, self._restorable_key)

    def _decode_members(
        self, ordered: list[tuple[str, StoreEntry]], now_s: float
    ) -> tuple[dict[str, ObservedMember], list[str]]:
        """Return the readable members by key, and the keys of the unreadable ones."""
        seen: dict[str, ObservedMember] = {}
        unreadable: list[str] = []
        for key, entry in ordered:
            if not key.startswith(self._members_prefix):
                continue
            before = self._seen.get(key)
            if before is not None and before.revision == entry.mod_revision:
                seen[key] = before
                continue
            member = codec.load_if_readable(MemberRecord, entry.value)
            if member is None:
                unreadable.append(key.removeprefix(self._prefix))
                continue
            # A record that was there at this agent's first read is no sign of life.
            changed_s = now_s if before is not None or self._view.read_s >= 0 else -1e9
            seen[key] = ObservedMember(member, entry.mod_revision, changed_s)
        return seen, unreadable

    def _decode_requests(self, ordered: list[tuple[str, StoreEntry]]) -> tuple[tuple[ClusterRequest, ...], list[str]]:
        """Return the readable requests, and the keys of the unreadable ones.

        One unreadable record must not hide all the others (I9).
        """
        requests: list[ClusterRequest] = []
        unreadable: list[str] = []
        self._asked = {}
        for key, entry in ordered:
            if not key.startswith(self._requests_prefix):
                continue
            request = codec.load_if_readable(ClusterRequest, entry.value)
            if request is None:
                unreadable.append(key.removeprefix(self._prefix))
            else:
                requests.append(request)
                self._asked[key] = entry.mod_revision
        return tuple(requests), unreadable


def _build_unreachable_view(view: StoreView, doubt: int | None) -> StoreView:
    return StoreView(
        reachable=False,
        read_s=view.read_s,
        state=view.state,
        state_revision=view.state_revision,
        state_changed_s=view.state_changed_s,
        in_doubt=doubt,
        members=view.members,
        saw_change=view.saw_change,
        saw_term_begin=view.saw_term_begin,
        requests=view.requests,
        unreadable=view.unreadable,
        first_read_s=view.first_read_s,
        stored_timeline=view.stored_timeline,
        restorable=view.restorable,
    )
