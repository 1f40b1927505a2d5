"""A site with two healthy entries, and ways to change what is known of it."""

from dataclasses import replace
from typing import Any

from flightmode.model.web.entry import (
    AddressProbe,
    AppState,
    DnsChange,
    DnsDutyState,
    DnsRecordSet,
    EntryMachine,
    EntryProbes,
    EntryReport,
    EntrySite,
    SiteCertificate,
)
from flightmode.model.web.entry_overview import EntryOverview, LatestEntryReport
from tests.unit.views import WALL_S

DOMAIN, ONE, TWO = "shop.example.org", "203.0.113.1", "203.0.113.2"
MACHINES = EntryMachine("web1", "10.0.0.8", (ONE,)), EntryMachine("web2", "10.0.0.9", (TWO,))
SITE = EntrySite((DOMAIN,), MACHINES, ttl_s=60)
NODES = "ams", "fra", "wit"
REVISION = 7
UP = AppState("web1", is_up=True)


def report(machine: str, web1: AppState = UP, **more: Any) -> EntryReport:
    apps = web1, AppState("web2", is_up=True)
    usual = EntryReport(machine, obeys=REVISION, apps=apps, fingerprint="abc", ends_wall_s=WALL_S + 60 * 86400)
    return replace(usual, **more)


def heard(*reports: EntryReport, ago_s: float = 1.0) -> tuple[LatestEntryReport, ...]:
    return tuple(LatestEntryReport(ago_s, each) for each in reports)


def probes(*failing: AddressProbe) -> tuple[EntryProbes, ...]:
    looks = {each: AddressProbe(each, True, 99.0) for each in (ONE, TWO)} | {e.address: e for e in failing}
    return tuple(EntryProbes(node, WALL_S, tuple(looks.values())) for node in NODES)


def ledger(*values: str, ttl_s: int = 60, removed_ago_s: float | None = None) -> DnsDutyState:
    """Return a ledger with these addresses.  `removed_ago_s` is about the address of web1."""
    records = (DnsRecordSet(DOMAIN, "A", values, ttl_s),)
    made = DnsDutyState("ams", WALL_S, records, read_wall_s=WALL_S)
    if removed_ago_s is None:
        return made
    change = DnsChange(WALL_S - removed_ago_s, "ams", DOMAIN, ONE, "web1", False, "it is drained")
    return replace(made, changes=(change,))


WELL = EntryOverview(
    SITE,
    WALL_S,
    entries=heard(report("web1"), report("web2")),
    records_ago_s=1.0,
    wishes_revision=REVISION,
    probes=probes(),
    dns=ledger(ONE, TWO),
    certificate=SiteCertificate(fingerprint="abc", domains=(DOMAIN,)),
)
