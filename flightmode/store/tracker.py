"""What this node knows of the store's content, and since when by its own clock.

Every decision rests on one linearizable read (S1); what a read does not tell is kept
here: when a revision was first seen, and which swap of ours has an unknown outcome.
Of a state that can't be read nothing is known, as of a store that does not answer; a member or
a request that can't be read is passed over.

A store that answers and takes no writes (it is over its quota, or its disks hang) is of no more use
than one that is silent: nobody can renew, claim or record anything.  It is known by its revision,
which stands still, so that a reader can tell too.
"""

from collections.abc import Callable
from dataclasses import replace

from flightmode.errors import StoreError
from flightmode.model.cluster import ClusterState, Mode, Request
from flightmode.model.member import Member, MemberSeen
from flightmode.model.view import Renewed, StoreView
from flightmode.store import codec, keys
from flightmode.store.port import Entry, Snapshot, Store

# Every node writes each `renew_every_s`, one after a look that may come a little later.
_STANDS_STILL = 2.0


class Tracker:
    """Reads the cluster's keys and remembers what the store can't know."""

    def __init__(
        self, store: Store, cluster: str, now_s: Callable[[], float], writes_every_s: float = 1.0
    ) -> None:
        """`now_s`: CLOCK_BOOTTIME in seconds, of whoever reads.

        `writes_every_s`: how often each node writes, if the store takes it.
        """
        self._still_s = _STANDS_STILL * writes_every_s
        self._moved_s = now_s()
        self._store = store
        self._prefix = keys.prefix(cluster)
        self._key = keys.state(cluster)
        self._members_prefix = keys.members(cluster)
        self._requests_prefix = keys.requests(cluster)
        self._now_s = now_s
        self._view = StoreView(False, -1.0, None, 0, now_s(), None)
        self._seen: dict[str, MemberSeen] = {}
        self._requests: tuple[Request, ...] = ()
        self._asked: dict[str, int] = {}
        """The keys of the requests, and when each was last changed."""
        self._unreadable: tuple[str, ...] = ()
        self.revision = 0
        """The store's revision as of the last answered read; 0: none was answered yet."""
        self._doubt: int | None = None
        self._doubted: tuple[ClusterState, float] | None = None
        """What that swap was to write, and when the last read before it was sent."""
        self.renewed: Renewed | None = None

    @property
    def view(self) -> StoreView:
        """What was last known."""
        return self._view

    @property
    def state(self) -> ClusterState | None:
        """The state as last read, or as last written by this node."""
        return self._view.state

    def member(self, key: str) -> Member | None:
        """What was last read at this key, if that is a node's record."""
        seen = self._seen.get(key)
        return None if seen is None else seen.member

    def asked_at(self, key: str) -> int:
        """`mod_revision` of the request as last read; 0: there was none."""
        return self._asked.get(key, 0)

    def move_to(self, store: Store) -> None:
        """From now on ask this one: another way to the same cluster."""
        self._store = store

    def doubted(self, expected_revision: int, ours: ClusterState | None = None) -> None:
        """A swap that compared with this revision has an unknown outcome.

        `ours`: what it was to write, if that has this node lead.  When just that is read, the swap
        was carried out, after the read that showed the revision before it was sent: so long ago at
        most others saw a sign of life.  Who only believes an answer in time is fenced by a store
        that is slow, and carries everything out.
        """
        seen_s = self._view.read_s
        if self._doubt == expected_revision and self._doubted is not None:
            # One that was sent before may be the one that is carried out, and looks the same.
            seen_s = self._doubted[1]
        self._doubt = expected_revision
        known = self._view.state_revision == expected_revision
        self._doubted = (ours, seen_s) if ours is not None and known else None

    def wrote(self, state: ClusterState, revision: int) -> None:
        """A swap of ours was confirmed: nothing has to be read to know it.

        It compared with what any swap in doubt did: that one will never be carried out.
        """
        self._doubt = self._doubted = None
        self._view = replace(
            self._view,
            state=state,
            state_revision=revision,
            state_changed_s=self._now_s(),
            in_doubt=None,
            saw_change=True,
            saw_term_begin=self._saw_begin(state),
        )

    async def read(self) -> StoreView:
        """One linearizable read.  Never raises: a store that does not answer is in the view."""
        sent_s = self._now_s()
        try:
            snapshot = await self._store.read(self._prefix)
            if snapshot.revision < self.revision:
                raise StoreError("the store answered with an older revision than before")
            self._view = self._take(snapshot, sent_s)
        except StoreError:
            self._view = _unreachable(self._view, self._doubt)
        return self._view

    def _take(self, snapshot: Snapshot, sent_s: float) -> StoreView:
        if snapshot.revision != self.revision:
            self._take_records(snapshot)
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
                self.renewed = Renewed(ours.term, seen_s, ours.mode is Mode.SOLO)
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
            saw_term_begin=self._saw_begin(state),
            requests=self._requests,
            unreadable=self._unreadable,
            answers_since_s=self._view.answers_since_s if self._view.reachable else now_s,
            first_read_s=sent_s if self._view.first_read_s is None else self._view.first_read_s,
            refuses_since_s=self._moved_s if refuses else None,
        )

    def _saw_begin(self, state: ClusterState | None) -> bool:
        before = self._view.state
        if state is None or before is None:
            return False
        return before.term < state.term or (self._view.saw_term_begin and before.term == state.term)

    def _take_records(self, snapshot: Snapshot) -> None:
        """Everything but the state; the same revision has the same."""
        ordered = sorted(snapshot.entries.items())
        self._seen, unreadable = self._members(ordered, self._now_s())
        self._requests, unreadable_too = self._readable(ordered)
        self._unreadable = (*unreadable, *unreadable_too)

    def _members(
        self, ordered: list[tuple[str, Entry]], now_s: float
    ) -> tuple[dict[str, MemberSeen], list[str]]:
        """Those that can be read, by their keys, and the keys of the others."""
        seen: dict[str, MemberSeen] = {}
        unreadable: list[str] = []
        for key, entry in ordered:
            if not key.startswith(self._members_prefix):
                continue
            before = self._seen.get(key)
            if before is not None and before.revision == entry.mod_revision:
                seen[key] = before
                continue
            member = codec.load_known(Member, entry.value)
            if member is None:
                unreadable.append(key.removeprefix(self._prefix))
                continue
            # What was there before this agent's first look says nothing of the present.
            changed_s = now_s if before is not None or self._view.read_s >= 0 else -1e9
            seen[key] = MemberSeen(member, entry.mod_revision, changed_s)
        return seen, unreadable

    def _readable(self, ordered: list[tuple[str, Entry]]) -> tuple[tuple[Request, ...], list[str]]:
        """The requests that can be read, and the keys of the others.

        One record that nobody here can read must not cost all the others (I9).
        """
        requests: list[Request] = []
        unreadable: list[str] = []
        self._asked = {}
        for key, entry in ordered:
            if not key.startswith(self._requests_prefix):
                continue
            request = codec.load_known(Request, entry.value)
            if request is None:
                unreadable.append(key.removeprefix(self._prefix))
            else:
                requests.append(request)
                self._asked[key] = entry.mod_revision
        return tuple(requests), unreadable


def _unreachable(view: StoreView, doubt: int | None) -> StoreView:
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
    )
