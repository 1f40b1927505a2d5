"""Assigns each duty to one node, with one key per duty and compare-and-swap.

As with the leader's term (invariant I1), an unknown outcome gains nothing, and each node
measures on its own clock how long the holder has been silent.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from flightmode.errors import StoreError
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Put, Store, StoreEntry, StoreSnapshot


@dataclass(frozen=True, slots=True)
class DutyClaim:
    """The record of which node holds a duty."""

    owner: str
    term: int
    """Increases by one whenever the duty passes to another node."""
    leads_term: int
    """The cluster's term, for a duty of its leader; else 0."""
    lasts_s: float
    renewal: int = 0


@dataclass(frozen=True, slots=True)
class _SeenRevision:
    """A revision of the key, and when this node first saw or sent it."""

    revision: int
    since_s: float


class DutyClaims:
    """Claims and renews this node's duties."""

    def __init__(self, store: Store, cluster: str, me: str, now_s: Callable[[], float]) -> None:
        self._store = store
        self._cluster = cluster
        self._me = me
        self._now_s = now_s
        self._seen: dict[str, _SeenRevision] = {}
        self._mine: dict[str, _SeenRevision] = {}
        """When the last confirmed renewal was sent."""

    async def acquire_or_renew(self, duty: Duty, taken: StoreSnapshot, leads_term: int) -> bool:
        """Take or renew the duty, and return whether this node holds it.

        `taken` is the store's current content.
        """
        key = keys.duty_holder(self._cluster, duty.name)
        entry, now_s = taken.entries.get(key), self._now_s()
        before = None if entry is None else codec.load_if_readable(DutyClaim, entry.value)
        mine = before is not None and before.owner == self._me
        if not mine and not self._is_claimable(duty, entry, before, leads_term):
            self._mine.pop(duty.name, None)
            return False
        last = self._mine.get(duty.name)
        renewed = mine and last is not None and now_s - last.since_s < duty.lasts_s / 3
        if renewed and before is not None and before.leads_term == leads_term:
            return True
        return await self._write_claim(duty, key, entry, self._build_next_claim(duty, before, leads_term))

    def _is_claimable(self, duty: Duty, entry: StoreEntry | None, before: DutyClaim | None, leads_term: int) -> bool:
        if entry is None or before is None:
            return True
        seen = self._seen.get(duty.name)
        if seen is None or seen.revision != entry.mod_revision:
            seen = self._seen[duty.name] = _SeenRevision(entry.mod_revision, self._now_s())
        if duty.where is DutyPlacement.LEADER and before.leads_term < leads_term:
            return True
        return self._now_s() - seen.since_s > before.lasts_s

    def _build_next_claim(self, duty: Duty, before: DutyClaim | None, leads_term: int) -> DutyClaim:
        if before is not None and before.owner == self._me:
            return replace(before, renewal=before.renewal + 1, leads_term=leads_term)
        term = 1 if before is None else before.term + 1
        return DutyClaim(self._me, term, leads_term, duty.lasts_s)

    async def _write_claim(self, duty: Duty, key: str, entry: StoreEntry | None, new: DutyClaim) -> bool:
        sent_s = self._now_s()
        compare = Compare(key, 0 if entry is None else entry.mod_revision)
        try:
            done = await self._store.commit((compare,), (Put(key, codec.dump(new)),))
        except StoreError:
            return self.still_holds(duty)
        if done.succeeded:
            self._mine[duty.name] = _SeenRevision(done.revision, sent_s)
        return done.succeeded

    def still_holds(self, duty: Duty) -> bool:
        """Whether this node's claim has not yet expired, for use while the store doesn't answer."""
        last = self._mine.get(duty.name)
        return last is not None and self._now_s() - last.since_s < duty.lasts_s * 0.9
