"""Decides when the whole site is ready, for `flightmode entry` and `preflight`.  Pure."""

from collections.abc import Iterator
from math import inf

from flightmode.model.web.entry import EntryReport, is_covered_by_certificate
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.parts.entry.drain.rules.progress import (
    find_drain,
    waits_for_dns_addition,
    waits_for_revision,
    waits_for_routing,
)
from flightmode.parts.entry.state.rules.address_health import health_by_address
from flightmode.parts.entry.state.rules.overview import (
    EntriesByLiveness,
    PendingCondition,
    append_reason,
    classify_entries,
    has_fresh_records,
    machine_addresses,
)


def list_readiness_waits(overview: EntryOverview) -> list[PendingCondition]:
    """List what is missing until every machine is healthy, in DNS, and has a real certificate."""
    entries = classify_entries(overview)
    # What the entries do is checked below, so they need not have seen the latest wishes.
    waits = list(waits_for_revision(overview, entries, 0))
    if overview.wishes.maintenance is not None:
        waits.append(PendingCondition("wish", "", "maintenance is on"))
    for machine in (listed.name for listed in overview.site.machines):
        if find_drain(overview, machine) is None:
            waits.extend(_waits_for_serving(overview, entries, machine))
        else:
            waits.append(PendingCondition("wish", machine, f"{machine} is drained"))
    for name, report in entries.living.items():
        if report.problem and report.obeys >= 0:
            waits.append(PendingCondition("entry", name, f"the entry on {name}: {report.problem}"))
        if report.in_maintenance and overview.wishes.maintenance is None:
            waits.append(PendingCondition("orders", name, f"{name} still shows the maintenance page"))
        if lack := _describe_missing_cert(overview, name, report):
            waits.append(PendingCondition("certificate", name, append_reason(lack, overview.certificate.problem)))
    # What concerns the whole site was found once for each machine.
    return list({wait.text: wait for wait in waits}.values())


def describe_invalid_cert(report: EntryReport, wall_s: float) -> str:
    """Return an empty string if the entry serves a certificate that has not expired."""
    is_valid = report.fingerprint and (report.ends_wall_s or inf) > wall_s
    return "" if is_valid else f"{report.machine} has no valid certificate"


def _describe_missing_cert(overview: EntryOverview, name: str, report: EntryReport) -> str:
    if invalid := describe_invalid_cert(report, overview.wall_s):
        return invalid
    if overview.site.has_own_certificate or not has_fresh_records(overview):
        return ""
    if missing := [
        domain
        for domain in overview.site.domains
        if not is_covered_by_certificate(domain, overview.certificate.domains)
    ]:
        return f"the authority has issued no certificate for {', '.join(missing)} yet"
    is_old = report.fingerprint != overview.certificate.fingerprint
    return f"{name} does not have the newest certificate yet" if is_old else ""


def _waits_for_serving(overview: EntryOverview, entries: EntriesByLiveness, machine: str) -> Iterator[PendingCondition]:
    health = health_by_address(overview.site, overview.probes)
    for name, report in entries.living.items():
        yield from waits_for_routing(name, report, machine)
    for address in machine_addresses(overview, machine):
        address_health = health[address]
        if not address_health.works:
            what = (
                f"fails: {address_health.failure_description}"
                if address_health.looks
                else "has not been probed recently"
            )
            yield PendingCondition("entry", machine, f"{address} of {machine} {what}")
    yield from waits_for_dns_addition(overview, machine)
