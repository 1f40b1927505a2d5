"""The input of the checks: one node's view of the cluster at one moment."""

from collections.abc import Iterator
from dataclasses import dataclass

from flightmode.health.customer_evidence import NO_EVIDENCE, CustomerEvidence
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.failover_readiness_results import SEEN_FOR_S, EtcdMemberHealth
from flightmode.model.cluster.member import ClusterNode, MemberRecord, NodeKind, ObservedMember
from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.view import StoreView


@dataclass(frozen=True, slots=True)
class HealthFacts:
    """One node's view of the cluster at one moment."""

    node: str
    """The observing node."""
    now_s: float
    wall_s: float
    policy: Policy
    store: StoreView
    writes: str | None
    """The node that accepts writes according to `decide.route`, or None."""
    route: str
    """The reason for that route."""
    reads: tuple[str, ...] = ()
    """Standbys that stream, else the primary."""
    votes: EtcdMemberHealth | None = None
    proxies: tuple[str, ...] = ()
    """Addresses of machines that a proxy runs on."""
    evidence: CustomerEvidence = NO_EVIDENCE

    @property
    def state(self) -> ClusterState | None:
        return self.store.state

    @property
    def has_never_read_etcd(self) -> bool:
        """Whether etcd has not answered since this agent started.

        A cluster may still be serving.
        """
        return self.store.read_s < 0

    @property
    def failover_candidates(self) -> tuple[str, ...]:
        """The standbys that could take over from the leader."""
        state = self.state
        return () if state is None or state.mode is not CommitMode.SYNC else state.sync

    def find_member(self, name: str) -> ObservedMember | None:
        return next((each for each in self.store.members if each.member.name == name), None)

    def silent_s(self, name: str) -> float | None:
        """Return how long the node has been silent.

        None if it has not written since this agent started.
        """
        seen = self.find_member(name)
        return None if seen is None or seen.changed_s < 0 else max(self.now_s - seen.changed_s, 0.0)

    def is_reporting(self, name: str) -> bool:
        """Whether the node's record is fresh."""
        silent_s = self.silent_s(name)
        return silent_s is not None and silent_s <= self.policy.member_fresh_s

    def reporting_nodes(self) -> Iterator[tuple[ClusterNode, MemberRecord]]:
        """Yield each node that has a fresh record, with that record, in the order of the file."""
        for node in self.policy.nodes:
            seen = self.find_member(node.name)
            if seen is not None and self.is_reporting(node.name):
                yield node, seen.member

    def reporting_databases(self) -> Iterator[MemberRecord]:
        """Yield the fresh records of the database nodes."""
        return (member for node, member in self.reporting_nodes() if node.kind is NodeKind.DATABASE)

    def primary_standby_pairs(self) -> Iterator[tuple[MemberRecord, MemberRecord]]:
        """Yield the primary with each standby that could take over, if both records are fresh."""
        state, heard = self.state, {member.name: member for member in self.reporting_databases()}
        if state is not None and state.leader in heard:
            yield from ((heard[state.leader], heard[n]) for n in self.failover_candidates if n in heard)

    @property
    def recent_etcd_health(self) -> EtcdMemberHealth | None:
        """The health of etcd's members, or None if it was not checked recently."""
        votes = self.votes
        return None if votes is None or self.now_s - votes.seen_s > SEEN_FOR_S else votes
