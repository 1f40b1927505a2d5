"""Chooses the etcd member to ask next, and rejects stale answers.

The client stays with the member that answered last, and leaves it at its first failure.  It returns
to the preferred member (usually on this host) only after that has answered a read, so that no write
goes to a member that may still be frozen.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from flightmode.store.etcd_messages import EtcdHeader, MalformedEtcdAnswer


class EtcdEndpoints:
    """The order in which to try the members.  No clock of its own: `now_s` is passed in."""

    def __init__(self, urls: tuple[str, ...], probe_every_s: float) -> None:
        if not urls or len(set(urls)) != len(urls):
            raise ValueError("a store needs at least one endpoint, and no duplicates")
        self.urls = urls
        self._best = urls[0]
        self._failed: dict[str, None] = {}
        self._probe_every_s = probe_every_s
        self._probe_at_s = float("-inf")
        self.is_home = False
        """Whether the preferred member gave the last answer, and has not failed since."""

    def urls_by_preference(self) -> tuple[str, ...]:
        """Return all endpoints: the current one, the healthy ones, then the failed ones by age."""
        rest = [url for url in self.urls if url != self._best]
        fine = [url for url in rest if url not in self._failed]
        failed = [url for url in self._failed if url != self._best]
        return (self._best, *fine, *failed)

    def prefer(self, url: str, now_s: float) -> None:
        """Make `url` the current endpoint, because it answered first."""
        self.is_home = url == self.urls[0]
        self._failed.pop(url, None)
        self._switch_endpoint(now_s, url)

    def record_failure(self, url: str, now_s: float) -> None:
        """Record that `url` refused, timed out or answered wrongly,
        so that another is asked next."""
        self.is_home = self.is_home and url != self.urls[0]
        self._failed.pop(url, None)
        self._failed[url] = None
        if url == self._best:
            fine = (each for each in self.urls if each not in self._failed)
            self._switch_endpoint(now_s, next(fine, next(iter(self._failed))))

    def _switch_endpoint(self, now_s: float, url: str) -> None:
        if self._best == self.urls[0] != url:
            self._probe_at_s = now_s + self._probe_every_s
        self._best = url

    def schedule_read_attempts(self, now_s: float, alone_s: float) -> Iterator[tuple[str, float]]:
        """Yield endlessly the next member for a read,
        and how long to wait before asking another too.

        Now and then the preferred member comes first, with half of that wait (it has to reconnect).
        If it answers, it becomes the current one again.
        """
        if self._best != self.urls[0] and now_s >= self._probe_at_s:
            self._probe_at_s = now_s + self._probe_every_s
            yield self.urls[0], alone_s / 2
        while True:
            for url in self.urls_by_preference():
                yield url, alone_s


@dataclass(frozen=True, slots=True)
class FreshnessFloor:
    """The newest state that was known when a request left.  Its answer must not be older (R8).

    This rejects a member that was frozen or cut off and answers from its past.  The price: after
    etcd is restored from a backup, its revisions go back, and the clients must be restarted.
    """

    cluster_id: int = 0
    raft_term: int = 0
    revision: int = 0

    def check(self, header: EtcdHeader) -> None:
        """Raise Malformed if the answer is from another cluster or from the past."""
        if self.cluster_id not in (0, header.cluster_id):
            raise MalformedEtcdAnswer("the member belongs to another etcd cluster")
        if header.raft_term < self.raft_term:
            raise MalformedEtcdAnswer(f"stale answer: raft term {header.raft_term} < {self.raft_term}")
        if 0 < header.revision < self.revision:
            raise MalformedEtcdAnswer(f"stale answer: revision {header.revision} < {self.revision}")

    def advance(self, header: EtcdHeader) -> FreshnessFloor:
        """The floor for requests that leave from now on."""
        return FreshnessFloor(
            self.cluster_id or header.cluster_id,
            max(self.raft_term, header.raft_term),
            max(self.revision, header.revision),
        )
