"""All that one node knows of the web entry: the answer of GET /entry."""

from dataclasses import dataclass, field
from typing import Final

from flightmode.model.web.entry import (
    DnsDutyState,
    DnsProviderTrial,
    EntryProbes,
    EntryReport,
    EntryRequests,
    EntrySite,
    SiteCertificate,
)
from flightmode.model.web.floating_address import FloatingRecord

PATH: Final = "/entry"
HURRY_QUERY: Final = "hurry"
AWAITED_S: Final = 30.0
"""How long the entries hurry after that query.  It covers a short build, or an application's start."""
DRAIN_PATH: Final = "/entry/drain"
UNDRAIN_PATH: Final = "/entry/undrain"
MAINTENANCE_PATH: Final = "/entry/maintenance"
TRIAL_PATH: Final = "/entry/trial"


@dataclass(frozen=True, slots=True)
class LatestEntryReport:
    """The latest report of one entry."""

    ago_s: float
    report: EntryReport


@dataclass(frozen=True, slots=True)
class EntryOverview:
    """The entries' reports, and the records in etcd."""

    site: EntrySite
    wall_s: float
    listened_s: float = 0.0
    """How long this node has been listening to the entries."""
    entries: tuple[LatestEntryReport, ...] = ()
    records_ago_s: float | None = None
    """When etcd last confirmed the fields below.  None: never, so they say nothing."""
    wishes_revision: int = 0
    wishes: EntryRequests = field(default_factory=EntryRequests)
    probes: tuple[EntryProbes, ...] = ()
    """Only the fresh ones."""
    dns: DnsDutyState = field(default_factory=DnsDutyState)
    certificate: SiteCertificate = field(default_factory=SiteCertificate)
    """Without `account_key` and `pem`."""
    trials: tuple[DnsProviderTrial, ...] = ()
    orders_ago_s: float = 0.0
    """How long this node has had these wishes and this certificate."""
    maintenance_ago_s: float | None = None
    """When this node saw a maintenance end.  None: it has seen none end."""
    floating: FloatingRecord = field(default_factory=FloatingRecord)


@dataclass(frozen=True, slots=True)
class AddressChange:
    """A change of where customers connect, in words."""

    wall_s: float
    node: str
    what: str
    why: str
