"""A healthy site with two web entries, and the ways in which tests break it."""

from dataclasses import dataclass, replace
from typing import Any, Self

from flightmode.api.routes.build_status_response import build_cluster_status
from flightmode.health.facts import CustomerEvidence, ExpectedReporters, Heard
from flightmode.model.cluster.view import StoreView
from flightmode.model.monitoring.status import Status
from flightmode.model.traffic.customer_verdict import WebsiteCheck, WebsiteChecks
from flightmode.model.traffic.proxy_traffic import ProxyTraffic
from flightmode.model.web.entry import (
    AddressProbe,
    AppState,
    DnsDutyState,
    DnsRecordSet,
    EntryMachine,
    EntryProbes,
    EntryReport,
    EntrySite,
    MachineDrain,
    MaintenanceMode,
    SiteCertificate,
)
from flightmode.model.web.entry_overview import EntryOverview, LatestEntryReport
from flightmode.parts.entry.api.status import entry_status
from flightmode.parts.entry.hooks.health import HOOKS
from flightmode.parts.entry.state.rules.site_facts import SiteFacts
from tests.unit.views import NOW_S, WALL_S, store, view

DAY_S = 86400.0
DOMAIN = "shop.example"
A1, A2 = "192.0.2.1", "192.0.2.2"


@dataclass(frozen=True)
class Shop:
    """What a node knows.  Each method returns a changed copy."""

    seen: EntryOverview
    evidence: CustomerEvidence
    etcd: StoreView

    @classmethod
    def of(cls, *names: str) -> Self:
        """Return a site where all is well.  Its addresses count up from `A1`."""
        machines = tuple(EntryMachine(name, f"10.9.0.{n}", (f"192.0.2.{n}",)) for n, name in enumerate(names, 1))
        site = EntrySite((DOMAIN,), machines, ttl_s=60)
        looks = tuple(AddressProbe(each, True, 600.0) for each in site.machine_by_address)
        apps, ends_s = tuple(AppState(each, True) for each in names), WALL_S + 80 * DAY_S
        report = EntryReport("", obeys=7, apps=apps, fingerprint="new", ends_wall_s=ends_s)
        records = (
            DnsRecordSet(DOMAIN, "A", tuple(site.machine_by_address), 60),
            DnsRecordSet(DOMAIN, "AAAA"),
        )
        seen = EntryOverview(
            site,
            WALL_S,
            listened_s=600.0,
            entries=tuple(LatestEntryReport(2.0, replace(report, machine=each)) for each in names),
            records_ago_s=1.0,
            wishes_revision=7,
            probes=tuple(EntryProbes(each, WALL_S, looks) for each in ("ams", "fra", "wit")),
            dns=DnsDutyState("wit", WALL_S - 30, records, owned=tuple(site.machine_by_address)),
            certificate=SiteCertificate(fingerprint="new", domains=(DOMAIN,)),
            orders_ago_s=600.0,
        )
        expected = ExpectedReporters(tuple((each.name, each.host) for each in machines), hooks=(HOOKS,))
        proxies = tuple(Heard(each, 1.0, ProxyTraffic()) for each in names)
        return cls(seen, CustomerEvidence(expected, 600.0, proxies), store()).expires(80 * DAY_S)

    def status(self) -> Status:
        evidence = replace(self.evidence, entry=SiteFacts(self.seen))
        return build_cluster_status(
            view("wit", store=self.etcd), None, NOW_S, evidence, {"entry": entry_status(SiteFacts(self.seen))}
        )

    def but(self, **changes: Any) -> Self:
        return replace(self, seen=replace(self.seen, **changes))

    def site(self, **changes: Any) -> Self:
        return self.but(site=replace(self.seen.site, **changes))

    def dns(self, **changes: Any) -> Self:
        return self.but(dns=replace(self.seen.dns, **changes))

    def publishes(self, *values: str, ttl_s: int = 60) -> Self:
        return self.dns(records=(DnsRecordSet(DOMAIN, "A", values, ttl_s),))

    def certificate(self, **changes: Any) -> Self:
        return self.but(certificate=replace(self.seen.certificate, **changes))

    def expires(self, left_s: float, life_s: float = 90 * DAY_S) -> Self:
        ends_s = WALL_S + left_s
        return self.certificate(begins_wall_s=ends_s - life_s, ends_wall_s=ends_s, renew_wall_s=ends_s - life_s / 3)

    def reports(self, *names: str, ago_s: float | None = None, **changes: Any) -> Self:
        """Change the reports of these entries, or of all."""
        entries = (
            LatestEntryReport(ago_s or each.ago_s, replace(each.report, **changes))
            if each.report.machine in names or not names
            else each
            for each in self.seen.entries
        )
        return self.but(entries=tuple(entries))

    def app(self, name: str, seen_by: str = "", **changes: Any) -> Self:
        """Change what one entry, or each, reports about that machine's application."""
        shop = self
        for report in (each.report for each in self.seen.entries):
            apps = (replace(e, **changes) if e.machine == name else e for e in report.apps)
            if seen_by in ("", report.machine):
                shop = shop.reports(report.machine, apps=tuple(apps))
        return shop

    def fails(self, address: str, for_s: float = 60.0, by: str = "ams fra wit") -> Self:
        bad = AddressProbe(address, False, for_s, "no answer")
        probes = (
            replace(each, looks=tuple(bad if e.address == address else e for e in each.looks))
            if each.node in by
            else each
            for each in self.seen.probes
        )
        return self.but(probes=tuple(probes))

    def proxy(self, name: str, ago_s: float, traffic: ProxyTraffic | None = None) -> Self:
        others = (each for each in self.evidence.proxies if each.proxy != name)
        proxies = (*others, Heard(name, ago_s, traffic or ProxyTraffic()))
        return replace(self, evidence=replace(self.evidence, proxies=proxies))

    def loses(self, name: str, for_s: float = 60.0) -> Self:
        """Cut the power of a machine.  DNS stays as it is."""
        (address,) = (key for key, each in self.seen.site.machine_by_address.items() if each == name)
        shop = self.fails(address, for_s).app(name, is_up=False)
        return shop.reports(name, ago_s=for_s + 5).proxy(name, for_s + 5)

    def without_apps(self, for_s: float = 60.0) -> Self:
        shop = self.app("web1", is_up=False, evidence="refused").app("web2", is_up=False)
        return shop.fails(A1, for_s).fails(A2, for_s)

    def drains(self, name: str, for_s: float, *, app_only: bool = False) -> Self:
        drains = (MachineDrain(name, "operator", WALL_S - for_s, app_only),)
        return self.but(wishes=replace(self.seen.wishes, drains=drains)).app(name, is_drained=True)

    def maintains(self, for_s: float) -> Self:
        wishes = replace(self.seen.wishes, maintenance=MaintenanceMode("operator", WALL_S - for_s))
        return self.but(wishes=wishes).reports(in_maintenance=True)

    def website_fails(self, *, is_ours: bool = True) -> Self:
        ours = ("shop",) if is_ours else ()
        expected = replace(self.evidence.expected, sites=("shop",), entry_sites=ours)
        sites = tuple((each, WebsiteChecks((WebsiteCheck("shop", 60.0, "HTTP 503"),))) for each in "ab")
        return replace(self, evidence=replace(self.evidence, expected=expected, sites=sites))

    def just_provisioned(self) -> Self:
        expected = replace(self.evidence.expected, provisioned_wall_s=WALL_S - 60)
        return replace(self, evidence=replace(self.evidence, expected=expected))

    def without_etcd(self) -> Self:
        shop = self.but(records_ago_s=300.0, probes=())
        return replace(shop, etcd=replace(self.etcd, reachable=False))


SHOP = Shop.of("web1", "web2")
