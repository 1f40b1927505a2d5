"""The input of the web entry's checks: an `EntryOverview`, sorted by machine."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from flightmode.health.facts import CustomerEvidence
from flightmode.model.web.entry import PLANNED_S, EntryReport, MachineDrain, dns_record_type
from flightmode.model.web.entry_overview import EntryOverview, LatestEntryReport
from flightmode.parts.entry.state.rules.address_health import VOTES, AddressHealth, health_by_address
from flightmode.parts.entry.state.rules.overview import classify_entries, has_fresh_records, is_app_up

DEAD_S: Final = 10.0
"""How long two nodes must see an address fail.  A restart of HAProxy takes less."""
FOLLOWS_S: Final = 30.0
"""How long an entry may take to follow new orders."""
_AFTERMATH_S: Final = 45.0
"""How long the proxies' and the websites' measurements still show a maintenance that has ended."""


@dataclass(frozen=True, slots=True)
class EntryMachineFacts:
    """One machine with an entry and an application."""

    name: str
    addresses: tuple[AddressHealth, ...]
    last: LatestEntryReport | None
    """Its entry's latest report, of any age."""
    report: EntryReport | None
    """That report, if it is fresh and HAProxy runs."""
    app_is_up: bool | None
    drain: MachineDrain | None
    is_planned: bool
    """Whether it was drained so recently that anything may be down there."""
    in_dns: bool | None
    """Whether any domain had one of its addresses when they were last read.  None: unknown."""

    @property
    def works(self) -> bool:
        return all(health.works for health in self.addresses)

    def dead_addresses(self, for_s: float = DEAD_S) -> tuple[AddressHealth, ...]:
        """Return the addresses that two nodes have seen fail for that long."""
        return tuple(health for health in self.addresses if health.is_down(for_s))


@dataclass(frozen=True)
class SiteFacts:
    """What one node knows of the web entry at one moment."""

    seen: EntryOverview

    @cached_property
    def reports(self) -> Mapping[str, EntryReport]:
        """The fresh reports of the entries whose HAProxy runs."""
        return classify_entries(self.seen).living

    @cached_property
    def health_by_address(self) -> Mapping[str, AddressHealth]:
        return health_by_address(self.seen.site, self.seen.probes if has_fresh_records(self.seen) else ())

    @cached_property
    def machines(self) -> tuple[EntryMachineFacts, ...]:
        overview = self.seen
        latest_by_machine = {latest.report.machine: latest for latest in overview.entries}
        drains = {drain.machine: drain for drain in overview.wishes.drains}
        return tuple(
            EntryMachineFacts(
                machine.name,
                tuple(self.health_by_address[address] for address in machine.addresses),
                latest_by_machine.get(machine.name),
                self.reports.get(machine.name),
                is_app_up(machine.name, self.reports),
                drains.get(machine.name),
                machine.name in drains and self.seconds_since(drains[machine.name].wall_s) < PLANNED_S,
                _any_or_unknown(*map(self.is_in_dns, machine.addresses)),
            )
            for machine in overview.site.machines
        )

    def seconds_since(self, wall_s: float) -> float:
        """Return the age of a time that another node wrote.  A wrong clock only makes it older."""
        return abs(self.seen.wall_s - wall_s)

    def is_in_dns(self, address: str) -> bool | None:
        """Whether any domain had this address when it was last read, however long ago."""
        site = self.seen.site
        if site.ttl_s is None:
            return None
        known = {
            records.name: address in records.values
            for records in self.seen.dns.records
            if records.kind == dns_record_type(address)
        }
        return _any_or_unknown(*(known.get(name) for name in site.domains))

    @property
    def is_probed(self) -> bool:
        """Whether enough nodes probe every address to find it dead."""
        return all(len(health.looks) >= VOTES for health in self.health_by_address.values())

    @property
    def has_spare(self) -> bool:
        """Whether an entry and an application would be left after the loss of any machine.

        What is unknown counts as present, because it has a finding of its own.
        """
        alive = [machine for machine in self.machines if machine.report is not None or not machine.dead_addresses()]
        apps = [machine for machine in alive if machine.app_is_up is not False and machine.drain is None]
        return len(apps) >= 2 and sum(not machine.dead_addresses() for machine in self.machines) >= 2

    @property
    def was_never_up(self) -> bool:
        """Whether no address works, and nothing shows that one ever did."""
        overview = self.seen
        if not has_fresh_records(overview) or any(health.works for health in self.health_by_address.values()):
            return False
        if overview.site.has_own_certificate:
            return overview.site.ttl_s is not None and not overview.dns.changes and not overview.dns.owned
        served = (latest.report.fingerprint for latest in overview.entries)
        return not overview.dns.changes and not overview.certificate.fingerprint and not any(served)

    @property
    def maintenance_s(self) -> float | None:
        """How long maintenance has been on, or None.  Without etcd, the entries tell."""
        overview = self.seen
        if overview.wishes.maintenance is not None:
            return self.seconds_since(overview.wishes.maintenance.wall_s)
        is_shown = any(report.in_maintenance for report in self.reports.values())
        return overview.listened_s if is_shown and not has_fresh_records(overview) else None

    @property
    def in_maintenance(self) -> bool:
        return self.maintenance_s is not None

    @property
    def just_left_maintenance(self) -> bool:
        ago_s = self.seen.maintenance_ago_s
        return not self.in_maintenance and ago_s is not None and ago_s < _AFTERMATH_S

    def is_bypassed(self, machine: EntryMachineFacts) -> bool:
        """Whether no request reaches that machine's application, while another one serves."""
        views = [app for report in self.reports.values() for app in report.apps if app.machine == machine.name]
        if not views or any(app.is_up and not app.is_drained for app in views):
            return False
        # An entry that is only cut off from the others still serves its own customers.
        is_closed = machine.in_dns is False or bool(machine.dead_addresses(0.0)) or machine.is_planned
        others = (other for other in self.machines if other is not machine and other.drain is None)
        return (machine.report is not None or is_closed) and any(other.app_is_up for other in others)


def site_facts_of(evidence: CustomerEvidence) -> SiteFacts | None:
    """Return all that the evidence has about the web entry.  The core sees only some of it."""
    assert evidence.entry is None or isinstance(evidence.entry, SiteFacts)
    return evidence.entry


def _any_or_unknown(*answers: bool | None) -> bool | None:
    """Like `any`, but None if an unknown answer could change the result."""
    return True if any(answers) else None if None in answers else False
