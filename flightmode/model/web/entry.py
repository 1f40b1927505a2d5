"""The web entry: its settings, its records in etcd, and what entries and nodes tell each other.

An *entry* is HAProxy on an application's machine.  All records are stored or sent, so a new field
needs a default.
"""

from collections.abc import Container, Iterable
from dataclasses import dataclass, field, replace
from typing import Final

from flightmode.model.drills.drill_fault import FaultOrder
from flightmode.model.traffic.traffic_totals import TrafficTotals
from flightmode.model.web.floating_address import FloatingSettings
from flightmode.model.web.page_answers import EntryAnswers
from flightmode.model.web.scheduler_report import SchedulerReport

REPORT_PATH: Final = "/entry/report"
"""Each entry posts its `EntryReport` here, on every node.  The answer has its `EntryOrders`."""
NEWS_PATH: Final = "/entry/news"
NEWS_WITHIN_S: Final = 3.0
"""How long a node holds that request while the wishes stay the same."""
REPORT_EVERY_S: Final = 5.0
PLANNED_S: Final = 3600.0
"""How long a drain or a maintenance counts as somebody's work in progress."""
_PREFIX: Final = "entry."
_WILDCARD: Final = "*."
PROBE_LABEL: Final = "flightmode-probe"
"""It takes the place of the `*` wherever a request needs a host."""
UNCHECKED_HEADER: Final = "x-flightmode-unchecked"
"""In the answer to a probe: HAProxy only assumes that an application runs."""
ENTRY_HEADER: Final = "x-flightmode-entry"
"""In each answer to a probe, so that a request through a CDN shows whether it has reached an entry."""


def mark_as_probe(path: str) -> str:
    """Mark a probe of an ordinary page.  Most access logs have no User-Agent to tell it from a customer's visit.

    The mark adds no parameter, because a strict API answers 400 to one that it does not know.
    """
    return f"{path}{'&' if '?' in path else '?'}&"


def entry_common_name(machine: str) -> str:
    """Return the common name on the certificate of that machine's entry."""
    return f"{_PREFIX}{machine}"


def machine_from_common_name(name: str) -> str | None:
    """Return the machine on an entry's certificate, or None for any other common name."""
    return name.removeprefix(_PREFIX) if name.startswith(_PREFIX) else None


def dns_record_type(address: str) -> str:
    """Return the type of the DNS record for an IP address."""
    return "AAAA" if ":" in address else "A"


def longest_matching_zone(zones: Iterable[str], name: str) -> str | None:
    """Return the longest of the zones that holds this DNS name."""
    return max((each for each in zones if f".{name}".endswith(f".{each}")), key=len, default=None)


def is_wildcard(domain: str) -> bool:
    """Whether the domain is like `*.example.org`."""
    return domain.startswith(_WILDCARD)


def strip_wildcard(domain: str) -> str:
    """Return the domain without its `*.`, if it has one."""
    return domain.removeprefix(_WILDCARD)


def concrete_host_name(domain: str) -> str:
    """Return a name that a client can ask for: the domain, or one name of a wildcard."""
    return f"{PROBE_LABEL}.{strip_wildcard(domain)}" if is_wildcard(domain) else domain


def is_covered_by_certificate(domain: str, names: Container[str]) -> bool:
    """Whether a certificate for these names is valid for the domain.  A `*` is one label."""
    return domain in names or f"{_WILDCARD}{domain.partition('.')[2]}" in names


# ------------------------------------------------------------------------- settings


@dataclass(frozen=True, slots=True)
class EntryMachine:
    """A machine that runs the application and an entry."""

    name: str
    host: str
    """Where the other entries reach it."""
    addresses: tuple[str, ...]
    """Where customers reach it, each in its shortest spelling."""


@dataclass(frozen=True, slots=True)
class EntrySite:
    """[entry] of flightmode.toml, with the machines filled in.  `config/entry.py` has the keys."""

    domains: tuple[str, ...]
    """In lower case and ASCII, without a final dot.  They may be wildcards."""
    machines: tuple[EntryMachine, ...]
    port: int = 8000
    health_path: str = "/health"
    health_status: int = 200
    http_port: int = 80
    https_port: int = 443
    peer_port: int = 8443
    timeout_s: float = 60.0
    retry_after_s: int = 30
    after_s: float = 15.0
    has_own_certificate: bool = False
    trusted_proxies: tuple[str, ...] = ()
    ttl_s: int | None = None
    """The TTL of the DNS records; None: Flightmode does not manage them."""
    floating: FloatingSettings | None = None
    publish_s: int = 0
    """How long the provider's name servers may lag behind its API."""
    static: tuple[str, ...] = ()
    """The URL prefixes of [app.static]."""
    has_health_page: bool = True
    """False: `health_path` is an ordinary page, which fails while the database is away."""
    staging_domain: str = ""
    """The last of `domains`, if that is the staging site's.  No customer uses it."""
    has_access_log: bool = True
    connections_per_client: int = 2000
    """For one client address at one entry; 0: no cap."""
    has_scheduler: bool = False
    """Whether requests pass the scheduler, which protects the application from overload."""
    app_threads: int = 0
    """The most requests that the scheduler lets one machine's application run at once; 0: no bound."""

    @property
    def host(self) -> str:
        """The `Host` of probes and health checks: the first domain that is no wildcard, if any."""
        of_customers = (each for each in self.domains if each != self.staging_domain)
        return concrete_host_name(min(of_customers, key=is_wildcard))

    @property
    def machine_by_address(self) -> dict[str, str]:
        """The machine of each public address."""
        return {address: each.name for each in self.machines for address in each.addresses}

    @property
    def probe_path(self) -> str:
        """What the nodes ask an entry for.  Without a health page, the entry itself answers."""
        return self.health_path if self.has_health_page else "/.well-known/flightmode-probe"

    @property
    def probed_addresses(self) -> tuple[str, ...]:
        """The addresses that the nodes probe."""
        return (*self.machine_by_address, *((self.floating.address,) if self.floating else ()))


# ------------------------------------------------------------------------- what people ask for


@dataclass(frozen=True, slots=True)
class MachineDrain:
    """A machine whose application gets no new requests."""

    machine: str
    by: str = ""
    wall_s: float = 0.0
    app_only: bool = False
    """Whether its address stays in DNS.  Its entry sends requests to the others in both cases."""
    is_behind: bool = False
    """Whether it has missed a deploy, so that `undrain` would send customers to old code."""


@dataclass(frozen=True, slots=True)
class MaintenanceMode:
    """Every entry shows the maintenance page.  Only the health path reaches the application."""

    by: str = ""
    wall_s: float = 0.0


@dataclass(frozen=True, slots=True)
class EntryRequests:
    """What people have asked for."""

    drains: tuple[MachineDrain, ...] = ()
    maintenance: MaintenanceMode | None = None
    trial: str = ""
    """The ID of the latest request to write a test record."""

    @property
    def withdrawn_machines(self) -> frozenset[str]:
        """The machines that no customer should connect to."""
        return frozenset(each.machine for each in self.drains if not each.app_only)


# ------------------------------------------------------------------------- what stewards write


@dataclass(frozen=True, slots=True)
class AddressProbe:
    """What one node's probes of one address have found."""

    address: str
    is_healthy: bool
    for_s: float
    """How long all probes have had this result."""
    evidence: str = ""
    """Why it fails, like "HTTP 503"."""
    is_reached: bool = False
    """Whether the failing probe got through TLS, so that the application may be the cause."""


@dataclass(frozen=True, slots=True)
class EntryProbes:
    """One node's view of all entries.  An address is left out if the node has no route to it, or no result yet."""

    node: str
    wall_s: float
    looks: tuple[AddressProbe, ...] = ()


@dataclass(frozen=True, slots=True)
class DnsRecordSet:
    """All DNS records of one name and type."""

    name: str
    kind: str
    values: tuple[str, ...] = ()
    """Sorted.  Addresses are in their shortest spelling, and texts have no quotes."""
    ttl_s: int | None = None
    """The longest TTL among them.  None if there are no records, or Flightmode can't set it."""
    is_proxied: bool = False
    """Whether Cloudflare publishes its own addresses, and forwards the requests to these."""


@dataclass(frozen=True, slots=True)
class DnsRemoval:
    """The removal of an address, which may still reach the provider."""

    id: str
    name: str
    address: str
    why: str = ""


@dataclass(frozen=True, slots=True)
class AddressEjection:
    """An address that has failed recently."""

    address: str
    times_wall_s: tuple[float, ...] = ()
    is_out: bool = True
    """Whether it still waits for its return."""


@dataclass(frozen=True, slots=True)
class DnsChange:
    """A change that the provider has confirmed."""

    wall_s: float
    node: str
    name: str
    address: str
    machine: str
    is_added: bool
    why: str


@dataclass(frozen=True, slots=True)
class FailoverTrial:
    """The removal and the return of an entry's address, which `preflight` has asked for."""

    id: str
    name: str
    address: str = ""
    """Empty if it could not begin."""
    was_removed: bool = False
    has_passed: bool = False
    problem: str = ""

    @property
    def has_ended(self) -> bool:
        return self.has_passed or bool(self.problem)


@dataclass(frozen=True, slots=True)
class DnsDutyState:
    """What the duty `dns` knows and has done."""

    node: str = ""
    wall_s: float = 0.0
    """When it was written.  The duty writes it at least once a minute."""
    records: tuple[DnsRecordSet, ...] = ()
    """What the provider had at `read_wall_s`."""
    read_wall_s: float = 0.0
    problem: str = ""
    """Why the last call to the provider failed."""
    problem_wall_s: float = 0.0
    """Since when calls fail."""
    owned: tuple[str, ...] = ()
    """The published addresses that are or were an entry's.  No others are ever removed."""
    removals: tuple[DnsRemoval, ...] = ()
    ejections: tuple[AddressEjection, ...] = ()
    changes: tuple[DnsChange, ...] = ()
    """The latest ones, oldest first."""
    cached_until_wall_s: float = 0.0
    """Until then, clients may have an entry's address with a TTL that has since been shortened."""
    trials: tuple[FailoverTrial, ...] = ()
    """Those of the latest request."""


@dataclass(frozen=True, slots=True)
class CertificateSubject:
    """What a certificate is ordered for, and where."""

    directory: str = ""
    domains: tuple[str, ...] = ()
    """Sorted."""


@dataclass(frozen=True, slots=True)
class OpenOrder:
    """An order at the authority.  With this record, any node can fetch its certificate."""

    url: str
    key: str = field(repr=False)
    wall_s: float = 0.0


@dataclass(frozen=True, slots=True)
class ChallengeRecord:
    """A TXT record that proves to the authority that a domain is ours."""

    name: str
    value: str


@dataclass(frozen=True, slots=True)
class CertificateIssuance:
    """A certificate that the authority has issued, or may have."""

    subject: CertificateSubject
    counts_until_wall_s: float


@dataclass(frozen=True, slots=True)
class AcmeAttempts:
    """The orders since the last certificate.  Times are by the authority's clock."""

    subject: CertificateSubject = CertificateSubject()
    count: int = 0
    next_wall_s: float = 0.0
    """No attempt for this subject begins earlier."""
    recent_wall_s: tuple[float, ...] = ()
    """When those of the last hour began that brought no certificate, for any subject."""
    order: OpenOrder | None = None


@dataclass(frozen=True, slots=True)
class SiteCertificate:
    """The site's certificate from an ACME authority, and the state of its renewal."""

    account_key: str = field(default="", repr=False)
    thumbprint: str = ""
    """The hash of the account's key.  Every entry answers challenges with it."""
    pem: str = field(default="", repr=False)
    """The certificate, its chain and its key.  Empty before the first order succeeds."""
    fingerprint: str = ""
    """The SHA-256 of the certificate in DER, in hexadecimal."""
    domains: tuple[str, ...] = ()
    begins_wall_s: float = 0.0
    ends_wall_s: float = 0.0
    renew_wall_s: float = 0.0
    """When the renewal is due."""
    problem: str = ""
    """Why the last order failed, or could not begin."""
    problem_wall_s: float = 0.0
    """Since when orders fail."""
    directory: str = ""
    """The authority that has issued it."""
    attempts: AcmeAttempts = AcmeAttempts()
    issuances: tuple[CertificateIssuance, ...] = ()
    """Those that still count toward the authority's weekly limit."""
    challenges: tuple[ChallengeRecord, ...] = ()
    """Those that may be in DNS.  No other TXT record of their names is ever removed."""
    is_sealed: bool = False
    """Whether etcd holds the keys encrypted.  It has never held this account's key otherwise."""
    is_exposed: bool = False
    """Whether the key in `pem` is from before that, so that the witness may know it."""

    def strip_private_keys(self) -> SiteCertificate:
        """Return the record without any private key, for showing."""
        return replace(self, account_key="", pem="", attempts=replace(self.attempts, order=None))


@dataclass(frozen=True, slots=True)
class DnsProviderTrial:
    """One node's test of the DNS provider."""

    node: str
    id: str
    wall_s: float = 0.0
    problem: str = ""
    servers: tuple[tuple[str, float | None], ...] = ()
    """Each authoritative server, and the seconds until it had the record; None: it never had."""
    ttl_s: int | None = None
    """The longest TTL with which they serve the test record or the site's addresses."""
    has_tried_addresses: bool = False
    """Whether it has also added and removed test addresses.  One node does."""
    names: tuple[str, ...] = ()
    """The domains that get a `FailoverTrial` next."""


# ------------------------------------------------------------------------- entries and nodes


@dataclass(frozen=True, slots=True)
class EntryOrders:
    """What an entry must do."""

    revision: int
    """etcd's revision when the node read them.  Of two answers, the higher one counts."""
    wishes_revision: int = 0
    """The revision at which the wishes last changed; 0: there are none."""
    wishes: EntryRequests = EntryRequests()
    thumbprint: str = ""
    fingerprint: str = ""
    pem: str = field(default="", repr=False)
    """Empty if there is no certificate, or if the entry has reported this fingerprint."""
    fault: FaultOrder | None = None
    """The fault that a drill wants on this entry now.  It is made once."""
    fault_ended: str = ""
    """The drill whose fault must end now."""
    is_awaited: bool = False
    """Whether a command is about to drain or undrain, so that the entry must ask again soon."""


@dataclass(frozen=True, slots=True)
class OrdersAnswer:
    """What the entry must do."""

    orders: EntryOrders | None
    """null: this node has no fresh copy from etcd."""


@dataclass(frozen=True, slots=True)
class AppState:
    """One machine's application, as one entry sees it."""

    machine: str
    is_up: bool
    """Whether it passes the health check.  A drain does not change this."""
    is_drained: bool = False
    under_way: int = 0
    """This entry's requests and WebSockets there, with those of workers from before a reload."""
    evidence: str = ""
    is_unsettled: bool = False
    """Whether it is up, but another check may still turn requests away, as after a restart."""


@dataclass(frozen=True, slots=True)
class EntryReport:
    """The state of one entry, as read from its HAProxy."""

    machine: str
    version: str = ""
    problem: str = ""
    """Why HAProxy does not answer, or refuses its settings or orders."""
    is_running: bool = True
    """If not, the fields below say nothing."""
    obeys: int = -1
    """The `wishes_revision` that HAProxy was seen to follow; -1: none since the start."""
    in_maintenance: bool = False
    apps: tuple[AppState, ...] = ()
    under_way: int = 0
    """The requests of customers that this entry handles now."""
    window_s: float = 0.0
    requests: int = 0
    """Customers' requests in the last `window_s`, at most a minute.  Probes don't count, nor a scheduler's refusals."""
    failed: int = 0
    """Those that got a status from 500 up, apart from the page of a planned maintenance."""
    failing_s: float = 0.0
    """For how long some requests have failed in each interval that had requests."""
    fingerprint: str = ""
    """The fingerprint of the served certificate.  Empty: it is the self-signed placeholder."""
    begins_wall_s: float | None = None
    ends_wall_s: float | None = None
    peer_ends_wall_s: float | None = None
    """When the certificate expires with which it talks to other entries and to the nodes."""
    announces: bool | None = None
    """Whether the hook has seen the anycast route announced, or withdrawn.  None: unknown."""
    hook_problem: str = ""
    """Why the last call of the anycast hook failed."""
    totals: TrafficTotals | None = None
    """The customers' requests, for the nodes' records.  None: not counted yet."""
    fault_obstacle: str | None = None
    """Why it can't make a drill's fault.  Empty: it can.  None: the report does not say."""
    fault_made: str = ""
    """The last drill whose fault this controller has begun."""
    scheduler: SchedulerReport | None = None
    """The load on this machine's application.  None: there is no scheduler, or it does not answer."""
    answers: EntryAnswers | None = None
    """What each machine's application has answered to this entry's customers.  None: not counted yet."""
