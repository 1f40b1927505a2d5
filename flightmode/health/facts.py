"""The input of the checks: one node's view of the cluster, what it has heard of customers, and the parts' hooks."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, ClassVar, Final, Protocol

from flightmode.health.finding import Finding
from flightmode.model.app.cache import CacheReport
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.failover_readiness_results import SEEN_FOR_S, EtcdMemberHealth
from flightmode.model.cluster.member import ClusterNode, MemberRecord, NodeKind, ObservedMember
from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.view import StoreView
from flightmode.model.monitoring.external_service_probes import NodeProofs
from flightmode.model.traffic.customer_verdict import HarmCauses, WebsiteChecks
from flightmode.model.traffic.proxy_traffic import ProxyTraffic
from flightmode.model.web.entry_overview import EntryOverview

if TYPE_CHECKING:
    from flightmode.model.app.releases import ReleasesRecord

SILENT_S: Final = 20.0
"""A proxy that has missed three reports is silent.  A restart takes less."""


HealthCheck = Callable[["HealthFacts"], Iterable[Finding]]
"""It yields a finding for each thing that is missing."""


class CheckStage(Enum):
    """A place for a part's checks.  `collect_findings.py` has the order."""

    SERVICE = auto()
    """Whether customers get through at all."""
    REQUESTS = auto()
    """What their requests get."""
    BACKGROUND = auto()
    """Work that no customer waits for."""
    RESERVES = auto()
    """What the next failure would need."""
    ADVICE = auto()


@dataclass(frozen=True, slots=True)
class HealthHooks:
    """A part's share of the findings."""

    PLACE: ClassVar[str] = "health"

    checks: Mapping[CheckStage, Sequence[HealthCheck]] = field(default_factory=dict)
    revise_findings: Callable[[HealthFacts, Iterable[Finding]], Iterable[Finding]] = lambda _, found: found
    """Drop or soften the findings about which this part knows better."""
    recorded_notices: Sequence[HealthCheck] = ()
    """What the record keeps while customers are not hurt, although it is not among the status's findings."""


@dataclass(frozen=True, slots=True)
class ExpectedReporters:
    """What flightmode.toml says should be measured."""

    apps: tuple[tuple[str, str], ...] = ()
    """The name and the address of each application machine."""
    sites: tuple[str, ...] = ()
    background_roles: tuple[str, ...] = ()
    """Roles that no customer waits for."""
    provisioned_wall_s: float | None = None
    """When this node last got a release or a flightmode.toml.  None: not by `provision`."""
    entry_sites: tuple[str, ...] = ()
    """Those of `sites` that the web entry serves."""
    app_machines: tuple[str, ...] = ()
    """The machines on which Flightmode runs the application."""
    workers: tuple[str, ...] = ()
    run_once: tuple[str, ...] = ()
    provers: tuple[str, ...] = ()
    """The nodes that must prove that they reach some outside service."""
    hooks: tuple[HealthHooks, ...] = ()
    """Those of the parts that it uses."""
    shared_proxy: str = ""
    """Which proxies have the agent's rights, and what to change.  Empty if none has."""
    uses_server_library: bool = True


class EntryEvidence(Protocol):
    """What the core needs to know of the web entry."""

    @property
    def seen(self) -> EntryOverview: ...

    @property
    def in_maintenance(self) -> bool: ...

    @property
    def just_left_maintenance(self) -> bool: ...


@dataclass(frozen=True, slots=True)
class Heard:
    """The last sign of life of one proxy process."""

    proxy: str
    """The name on its machine's certificate."""
    ago_s: float
    traffic: ProxyTraffic | None = None
    """None if it only asked for the primary, as a release without reports does."""


@dataclass(frozen=True, slots=True)
class CustomerEvidence:
    """The input of the verdict, apart from the cluster's own state."""

    expected: ExpectedReporters = ExpectedReporters()
    listened_s: float = 0.0
    """How long this node has been listening."""
    proxies: tuple[Heard, ...] = ()
    sites: tuple[tuple[str, WebsiteChecks], ...] = ()
    """The fresh looks at the user's websites, by node."""
    causes: HarmCauses = field(default_factory=HarmCauses)
    entry: EntryEvidence | None = None
    """None in a cluster without a web entry."""
    cache: CacheReport | None = None
    unrecorded: tuple[tuple[str, str], ...] = ()
    """The nodes that do not record what happens, each with the reason."""
    proofs: tuple[NodeProofs, ...] | None = None
    """None until they were read from etcd."""
    releases: ReleasesRecord | None = None
    """None without [app], and until it was read from etcd."""

    def fresh_proxy_reports(self) -> tuple[tuple[str, ProxyTraffic], ...]:
        """Return the fresh reports, each with its proxy's name."""
        fresh = (each for each in self.proxies if each.ago_s < SILENT_S)
        return tuple((each.proxy, each.traffic) for each in fresh if each.traffic is not None)


NO_EVIDENCE: Final = CustomerEvidence()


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
