"""Decides when a drain, an undrain or a change of maintenance is complete.

Each rule lists what it still waits for.  Whatever could not be seen is on that list.
"""

from collections.abc import Iterator

from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.plural import format_count
from flightmode.model.web.entry import AppState, EntryReport, MachineDrain
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.parts.entry.floating.rules.progress import explain_remaining_traffic, explain_unserved_address
from flightmode.parts.entry.state.rules.address_health import health_by_address
from flightmode.parts.entry.state.rules.overview import (
    EntriesByLiveness,
    PendingCondition,
    append_reason,
    cache_time_left_s,
    classify_entries,
    has_fresh_records,
    is_address_in_dns,
    machine_addresses,
    record_sets_for_address,
)


def find_drain(overview: EntryOverview, machine: str) -> MachineDrain | None:
    """Return the wish that drains this machine, if there is one."""
    return next((drain for drain in overview.wishes.drains if drain.machine == machine), None)


def has_revision(overview: EntryOverview, revision: int) -> bool:
    """Whether the overview has the wishes of that revision, or later ones."""
    return has_fresh_records(overview) and overview.wishes_revision >= revision


def find_app_state(report: EntryReport, machine: str) -> AppState | None:
    """Return the application of that machine, as this entry sees it."""
    return next((app for app in report.apps if app.machine == machine), None)


def is_out_of_dns(overview: EntryOverview, machine: str) -> bool:
    """Whether the ledger shows that no domain has an address of this machine."""
    return not any(_waits_for_dns_removal(overview, machine))


def list_drain_waits(
    overview: EntryOverview, request: MachineDrain, revision: int, seen_out_s: float = 0.0
) -> list[PendingCondition]:
    """List what a drain waits for.

    `seen_out_s` is how long the caller has seen `is_out_of_dns`.  It counts if the ledger does not
    say when an address was removed.
    """
    entries = classify_entries(overview)
    machine = request.machine
    waits = list(waits_for_revision(overview, entries, revision))
    for name, report in entries.living.items():
        app = find_app_state(report, machine)
        if app is None or report.obeys < revision:
            continue
        if not app.is_drained:
            waits.append(PendingCondition("orders", name, f"the entry on {name} still sends to {machine}"))
        elif app.under_way:
            what = format_count(app.under_way, "request or WebSocket", "requests or WebSockets")
            waits.append(PendingCondition("requests", name, f"{machine} still handles {what} from {name}"))
    if request.app_only or not _is_routing_managed(overview):
        return waits
    if overview.site.floating is not None:
        text = explain_remaining_traffic(overview, machine)
        who = "open connections"
        leaving = [PendingCondition("floating", machine, text)] if text else []
    else:
        leaving = [*_waits_for_dns_removal(overview, machine)] or [
            *_waits_for_ttl_expiry(overview, machine, seen_out_s)
        ]
        who = "clients that ignore the TTL"
    own = entries.living.get(machine)
    if not leaving and own is not None and own.under_way:
        what = f"{format_count(own.under_way, 'request')}: WebSockets, or {who}"
        leaving.append(PendingCondition("customers", machine, f"the entry on {machine} still handles {what}"))
    return waits + leaving


def list_drain_caveats(overview: EntryOverview, request: MachineDrain) -> list[str]:
    """List what a quiet drain does not promise."""
    entries = classify_entries(overview)
    machine = request.machine
    notes = _describe_down_entries(entries)
    own = entries.living.get(machine)
    passes_on = "Its entry passes them to the other machines while it runs."
    if request.app_only:
        notes.append(f"Customers still connect to {machine}. {passes_on}")
    elif not _is_routing_managed(overview):
        notes.append(f"Flightmode does not manage your DNS, so customers may still connect to {machine}. " + passes_on)
    elif own is not None and own.requests and overview.site.floating is None:
        notes.append(f"Clients that ignore the TTL may still connect to {machine}. {passes_on}")
    return notes


def list_undrain_waits(overview: EntryOverview, machine: str, revision: int) -> list[PendingCondition]:
    """List what an undrain waits for."""
    entries = classify_entries(overview)
    waits = list(waits_for_revision(overview, entries, revision))
    if machine in entries.down:
        waits.append(PendingCondition("entry", machine, f"the entry on {machine} is down"))
    for name, report in entries.living.items():
        if report.obeys >= revision:
            waits.extend(waits_for_routing(name, report, machine))
    return [*waits, *waits_for_dns_addition(overview, machine)]


def list_maintenance_waits(overview: EntryOverview, revision: int, *, on: bool) -> list[PendingCondition]:
    """List what the start or the end of a maintenance waits for."""
    entries = classify_entries(overview)
    does = "does not show the maintenance page yet" if on else "still shows the maintenance page"
    return [
        *waits_for_revision(overview, entries, revision),
        *(
            PendingCondition("orders", name, f"the entry on {name} {does}")
            for name, report in entries.living.items()
            if report.obeys >= revision and report.in_maintenance != on
        ),
    ]


def list_general_caveats(overview: EntryOverview) -> list[str]:
    """List what a complete undrain or change of maintenance does not promise."""
    notes = _describe_down_entries(classify_entries(overview))
    if not any(app.is_up for report in classify_entries(overview).living.values() for app in report.apps):
        notes.append("No application is up, so customers get the maintenance page.")
    return notes


def waits_for_revision(
    overview: EntryOverview, entries: EntriesByLiveness, revision: int
) -> Iterator[PendingCondition]:
    """Yield a condition for each entry that is not known to follow the wishes of that revision."""
    if not has_revision(overview, revision):
        yield PendingCondition("etcd", "", "no node has the latest records from etcd")
    if not entries.living and not entries.unknown:
        yield PendingCondition("entry", "", "all entries are down")
    for name, why in entries.unknown.items():
        yield PendingCondition("entry", name, why)
    for name, report in entries.living.items():
        if report.obeys < revision:
            text = append_reason(f"the entry on {name} has not followed yet", report.problem)
            yield PendingCondition("orders", name, text)


def waits_for_routing(name: str, report: EntryReport, machine: str) -> Iterator[PendingCondition]:
    """Yield why the entry on `name` sends no requests to the application on `machine`."""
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


def _waits_for_dns_removal(overview: EntryOverview, machine: str) -> Iterator[PendingCondition]:
    for address in machine_addresses(overview, machine):
        records = record_sets_for_address(overview, address)
        if records is None:
            yield _unknown_dns_wait(overview, machine)
            return
        holding = [record_set for record_set in records if address in record_set.values]
        if holding:
            is_last = any(record_set.kind == "A" and len(record_set.values) == 1 for record_set in holding)
            why = overview.dns.problem or ("the last address is never removed" if is_last else "")
            yield PendingCondition("dns", machine, append_reason(f"{address} is still in DNS", why))


def _waits_for_ttl_expiry(overview: EntryOverview, machine: str, seen_out_s: float) -> Iterator[PendingCondition]:
    left_s = max(cache_time_left_s(overview, address, seen_out_s) for address in machine_addresses(overview, machine))
    if left_s > 0:
        text = f"clients may remember the address of {machine} for another {humanize_duration(left_s)}"
        yield PendingCondition("ttl", machine, text)


def waits_for_dns_addition(overview: EntryOverview, machine: str) -> Iterator[PendingCondition]:
    """Yield why DNS, or the floating address, leads no customers to this machine yet."""
    if overview.site.floating and (text := explain_unserved_address(overview, machine)):
        yield PendingCondition("floating", machine, text)
    if overview.site.ttl_s is None:
        return
    health = health_by_address(overview.site, overview.probes)
    for address in machine_addresses(overview, machine):
        published = is_address_in_dns(overview, address)
        if published is None:
            yield _unknown_dns_wait(overview, machine)
            return
        if not published:
            why = overview.dns.problem or health[address].failure_description
            yield PendingCondition("dns", machine, append_reason(f"{address} is not in DNS yet", why))


def _is_routing_managed(overview: EntryOverview) -> bool:
    """Whether Flightmode decides to which machines customers connect."""
    return overview.site.ttl_s is not None or overview.site.floating is not None


def _unknown_dns_wait(overview: EntryOverview, machine: str) -> PendingCondition:
    text = f"no node knows whether {machine} is in DNS"
    return PendingCondition("dns", machine, append_reason(text, overview.dns.problem))


def _describe_down_entries(entries: EntriesByLiveness) -> list[str]:
    return [f"The entry on {name} is down. It follows when it is back." for name in entries.down]
