"""Decides when a drain, an undrain or a change of maintenance is complete.

Each rule lists what it still waits for.  Whatever could not be seen is on that list.
"""

from collections.abc import Iterator
from math import inf

from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.plural import format_count
from flightmode.model.web.entry import AppState, EntryReport, MachineDrain, is_covered_by_certificate
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.parts.entry.floating.rules.progress import (
    append_reason,
    explain_remaining_traffic,
    explain_unserved_address,
)
from flightmode.parts.entry.state.rules.address_health import health_by_address
from flightmode.parts.entry.state.rules.overview import (
    EntriesByLiveness,
    PendingCondition,
    cache_time_left_s,
    classify_entries,
    has_fresh_records,
    is_address_in_dns,
    machine_addresses,
    record_sets_for_address,
)


def find_drain(seen: EntryOverview, machine: str) -> MachineDrain | None:
    """Return the wish that drains this machine, if there is one."""
    return next((each for each in seen.wishes.drains if each.machine == machine), None)


def has_revision(seen: EntryOverview, revision: int) -> bool:
    """Whether the overview has the wishes of that revision, or later ones."""
    return has_fresh_records(seen) and seen.wishes_revision >= revision


def find_app_state(report: EntryReport, machine: str) -> AppState | None:
    """Return the application of that machine, as this entry sees it."""
    return next((each for each in report.apps if each.machine == machine), None)


def is_out_of_dns(seen: EntryOverview, machine: str) -> bool:
    """Whether the ledger shows that no domain has an address of this machine."""
    return not any(_waits_for_dns_removal(seen, machine))


def list_drain_waits(
    seen: EntryOverview, request: MachineDrain, revision: int, seen_out_s: float = 0.0
) -> list[PendingCondition]:
    """List what a drain waits for.

    `seen_out_s` is how long the caller has seen `is_out_of_dns`.  It counts if the ledger does not
    say when an address was removed.
    """
    entries, machine = classify_entries(seen), request.machine
    waits = list(_waits_for_revision(seen, entries, revision))
    for name, report in entries.living.items():
        app = find_app_state(report, machine)
        if app is None or report.obeys < revision:
            continue
        if not app.is_drained:
            waits.append(PendingCondition("orders", name, f"the entry on {name} still sends to {machine}"))
        elif app.under_way:
            what = format_count(app.under_way, "request or WebSocket", "requests or WebSockets")
            waits.append(PendingCondition("requests", name, f"{machine} still handles {what} from {name}"))
    if request.app_only or not _is_routing_managed(seen):
        return waits
    if seen.site.floating is not None:
        text, who = explain_remaining_traffic(seen, machine), "open connections"
        leaving = [PendingCondition("floating", machine, text)] if text else []
    else:
        leaving = [*_waits_for_dns_removal(seen, machine)] or [*_waits_for_ttl_expiry(seen, machine, seen_out_s)]
        who = "clients that ignore the TTL"
    own = entries.living.get(machine)
    if not leaving and own is not None and own.under_way:
        what = f"{format_count(own.under_way, 'request')}: WebSockets, or {who}"
        leaving.append(PendingCondition("customers", machine, f"the entry on {machine} still handles {what}"))
    return waits + leaving


def list_drain_caveats(seen: EntryOverview, request: MachineDrain) -> list[str]:
    """List what a quiet drain does not promise."""
    entries, machine = classify_entries(seen), request.machine
    notes = _describe_down_entries(entries)
    own = entries.living.get(machine)
    passes_on = "Its entry passes them to the other machines while it runs."
    if request.app_only:
        notes.append(f"Customers still connect to {machine}. {passes_on}")
    elif not _is_routing_managed(seen):
        notes.append(f"Flightmode does not manage your DNS, so customers may still connect to {machine}. " + passes_on)
    elif own is not None and own.requests and seen.site.floating is None:
        notes.append(f"Clients that ignore the TTL may still connect to {machine}. {passes_on}")
    return notes


def list_undrain_waits(seen: EntryOverview, machine: str, revision: int) -> list[PendingCondition]:
    """List what an undrain waits for."""
    entries = classify_entries(seen)
    waits = list(_waits_for_revision(seen, entries, revision))
    if machine in entries.down:
        waits.append(PendingCondition("entry", machine, f"the entry on {machine} is down"))
    for name, report in entries.living.items():
        if report.obeys >= revision:
            waits.extend(_waits_for_routing(name, report, machine))
    return [*waits, *_waits_for_dns_addition(seen, machine)]


def list_maintenance_waits(seen: EntryOverview, revision: int, *, on: bool) -> list[PendingCondition]:
    """List what the start or the end of a maintenance waits for."""
    entries = classify_entries(seen)
    does = "does not show the maintenance page yet" if on else "still shows the maintenance page"
    return [
        *_waits_for_revision(seen, entries, revision),
        *(
            PendingCondition("orders", name, f"the entry on {name} {does}")
            for name, report in entries.living.items()
            if report.obeys >= revision and report.in_maintenance != on
        ),
    ]


def list_general_caveats(seen: EntryOverview) -> list[str]:
    """List what a complete undrain or change of maintenance does not promise."""
    notes = _describe_down_entries(classify_entries(seen))
    if not any(app.is_up for each in classify_entries(seen).living.values() for app in each.apps):
        notes.append("No application is up, so customers get the maintenance page.")
    return notes


def list_readiness_waits(seen: EntryOverview) -> list[PendingCondition]:
    """List what is missing until every machine is healthy, in DNS, and has a real certificate."""
    entries = classify_entries(seen)
    # What the entries do is checked below, so they need not have seen the latest wishes.
    waits = list(_waits_for_revision(seen, entries, 0))
    if seen.wishes.maintenance is not None:
        waits.append(PendingCondition("wish", "", "maintenance is on"))
    for machine in (each.name for each in seen.site.machines):
        if find_drain(seen, machine) is None:
            waits.extend(_waits_for_serving(seen, entries, machine))
        else:
            waits.append(PendingCondition("wish", machine, f"{machine} is drained"))
    for name, report in entries.living.items():
        if report.problem and report.obeys >= 0:
            waits.append(PendingCondition("entry", name, f"the entry on {name}: {report.problem}"))
        if report.in_maintenance and seen.wishes.maintenance is None:
            waits.append(PendingCondition("orders", name, f"{name} still shows the maintenance page"))
        if lack := _describe_missing_cert(seen, name, report):
            waits.append(PendingCondition("certificate", name, append_reason(lack, seen.certificate.problem)))
    # What concerns the whole site was found once for each machine.
    return list({each.text: each for each in waits}.values())


def describe_invalid_cert(report: EntryReport, wall_s: float) -> str:
    """Return an empty string if the entry serves a certificate that has not expired."""
    is_valid = report.fingerprint and (report.ends_wall_s or inf) > wall_s
    return "" if is_valid else f"{report.machine} has no valid certificate"


def _describe_missing_cert(seen: EntryOverview, name: str, report: EntryReport) -> str:
    if invalid := describe_invalid_cert(report, seen.wall_s):
        return invalid
    if seen.site.has_own_certificate or not has_fresh_records(seen):
        return ""
    if missing := [e for e in seen.site.domains if not is_covered_by_certificate(e, seen.certificate.domains)]:
        return f"the authority has issued no certificate for {', '.join(missing)} yet"
    is_old = report.fingerprint != seen.certificate.fingerprint
    return f"{name} does not have the newest certificate yet" if is_old else ""


def _waits_for_serving(seen: EntryOverview, entries: EntriesByLiveness, machine: str) -> Iterator[PendingCondition]:
    health = health_by_address(seen.site, seen.probes)
    for name, report in entries.living.items():
        yield from _waits_for_routing(name, report, machine)
    for each in (health[address] for address in machine_addresses(seen, machine)):
        if not each.works:
            what = f"fails: {each.failure_description}" if each.looks else "has not been probed recently"
            yield PendingCondition("entry", machine, f"{each.address} of {machine} {what}")
    yield from _waits_for_dns_addition(seen, machine)


def _waits_for_revision(seen: EntryOverview, entries: EntriesByLiveness, revision: int) -> Iterator[PendingCondition]:
    if not has_revision(seen, revision):
        yield PendingCondition("etcd", "", "no node has the latest records from etcd")
    if not entries.living and not entries.unknown:
        yield PendingCondition("entry", "", "all entries are down")
    for name, why in entries.unknown.items():
        yield PendingCondition("entry", name, why)
    for name, report in entries.living.items():
        if report.obeys < revision:
            text = append_reason(f"the entry on {name} has not followed yet", report.problem)
            yield PendingCondition("orders", name, text)


def _waits_for_routing(name: str, report: EntryReport, machine: str) -> Iterator[PendingCondition]:
    app = find_app_state(report, machine)
    if app is None:
        yield PendingCondition("orders", name, f"the entry on {name} does not know {machine}")
    elif app.is_drained:
        yield PendingCondition("orders", name, f"the entry on {name} does not send to {machine} yet")
    elif not app.is_up:
        text = f"the application on {machine} fails the health check of {name}"
        yield PendingCondition("application", machine, append_reason(text, app.evidence))
    elif app.is_unsettled:
        yield PendingCondition("application", machine, f"the application on {machine} just failed a check of {name}")


def _waits_for_dns_removal(seen: EntryOverview, machine: str) -> Iterator[PendingCondition]:
    for address in machine_addresses(seen, machine):
        records = record_sets_for_address(seen, address)
        if records is None:
            yield _unknown_dns_wait(seen, machine)
            return
        holding = [each for each in records if address in each.values]
        if holding:
            is_last = any(each.kind == "A" and len(each.values) == 1 for each in holding)
            why = seen.dns.problem or ("the last address is never removed" if is_last else "")
            yield PendingCondition("dns", machine, append_reason(f"{address} is still in DNS", why))


def _waits_for_ttl_expiry(seen: EntryOverview, machine: str, seen_out_s: float) -> Iterator[PendingCondition]:
    left_s = max(cache_time_left_s(seen, each, seen_out_s) for each in machine_addresses(seen, machine))
    if left_s > 0:
        text = f"clients may remember the address of {machine} for another {humanize_duration(left_s)}"
        yield PendingCondition("ttl", machine, text)


def _waits_for_dns_addition(seen: EntryOverview, machine: str) -> Iterator[PendingCondition]:
    if seen.site.floating and (text := explain_unserved_address(seen, machine)):
        yield PendingCondition("floating", machine, text)
    if seen.site.ttl_s is None:
        return
    health = health_by_address(seen.site, seen.probes)
    for address in machine_addresses(seen, machine):
        published = is_address_in_dns(seen, address)
        if published is None:
            yield _unknown_dns_wait(seen, machine)
            return
        if not published:
            why = seen.dns.problem or health[address].failure_description
            yield PendingCondition("dns", machine, append_reason(f"{address} is not in DNS yet", why))


def _is_routing_managed(seen: EntryOverview) -> bool:
    """Whether Flightmode decides to which machines customers connect."""
    return seen.site.ttl_s is not None or seen.site.floating is not None


def _unknown_dns_wait(seen: EntryOverview, machine: str) -> PendingCondition:
    text = f"no node knows whether {machine} is in DNS"
    return PendingCondition("dns", machine, append_reason(text, seen.dns.problem))


def _describe_down_entries(entries: EntriesByLiveness) -> list[str]:
    return [f"The entry on {name} is down. It follows when it is back." for name in entries.down]
