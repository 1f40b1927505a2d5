"""Decides when a drain, an undrain or a change of maintenance is complete.

Each rule lists what it still waits for.  Whatever could not be seen is on that list.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from math import inf

from flightmode.model.duration import duration
from flightmode.model.entry import AppState, Drain, EntryReport, is_covered
from flightmode.model.entry_overview import EntryOverview
from flightmode.model.plural import counted
from flightmode.parts.entry.rules.floating_progress import not_served, still_attracts
from flightmode.parts.entry.rules.health import health_of
from flightmode.parts.entry.rules.overview import (
    Entries,
    addresses_of,
    cached_s,
    entries_of,
    is_published,
    knows_records,
    records_for,
)


@dataclass(frozen=True, slots=True)
class Wait:
    """One thing that is not as it should be yet."""

    topic: str
    """A word like "dns".  With `machine`, it stays the same while the text changes."""
    machine: str
    text: str


def drain_of(seen: EntryOverview, machine: str) -> Drain | None:
    """Return the wish that drains this machine, if there is one."""
    return next((each for each in seen.wishes.drains if each.machine == machine), None)


def has_arrived(seen: EntryOverview, revision: int) -> bool:
    """Whether the overview has the wishes of that revision, or later ones."""
    return knows_records(seen) and seen.wishes_revision >= revision


def app_in(report: EntryReport, machine: str) -> AppState | None:
    """Return the application of that machine, as this entry sees it."""
    return next((each for each in report.apps if each.machine == machine), None)


def others_serve(seen: EntryOverview, machine: str) -> bool:
    """Whether an entry sees a healthy application that is neither this one nor drained."""
    apps = (app for report in entries_of(seen).living.values() for app in report.apps)
    return any(
        app.is_up and app.machine != machine and drain_of(seen, app.machine) is None for app in apps
    )


def is_out_of_dns(seen: EntryOverview, machine: str) -> bool:
    """Whether the ledger shows that no domain has an address of this machine."""
    return not any(_still_in_dns(seen, machine))


def until_quiet(
    seen: EntryOverview, wish: Drain, revision: int, seen_out_s: float = 0.0
) -> list[Wait]:
    """List what a drain waits for.

    `seen_out_s` is how long the caller has seen `is_out_of_dns`.  It counts if the ledger does not
    say when an address was removed.
    """
    entries, machine = entries_of(seen), wish.machine
    waits = list(_not_obeyed(seen, entries, revision))
    for name, report in entries.living.items():
        app = app_in(report, machine)
        if app is None or report.obeys < revision:
            continue
        if not app.is_drained:
            waits.append(Wait("orders", name, f"the entry on {name} still sends to {machine}"))
        elif app.under_way:
            what = counted(app.under_way, "request or WebSocket", "requests or WebSockets")
            waits.append(Wait("requests", name, f"{machine} still handles {what} from {name}"))
    if wish.app_only or not _is_steered(seen):
        return waits
    if seen.site.floating is not None:
        text, who = still_attracts(seen, machine), "open connections"
        leaving = [Wait("floating", machine, text)] if text else []
    else:
        leaving = [*_still_in_dns(seen, machine)] or [*_still_cached(seen, machine, seen_out_s)]
        who = "clients that ignore the TTL"
    own = entries.living.get(machine)
    if not leaving and own is not None and own.under_way:
        what = f"{counted(own.under_way, 'request')}: WebSockets, or {who}"
        leaving.append(Wait("customers", machine, f"the entry on {machine} still handles {what}"))
    return waits + leaving


def caveats_of_drain(seen: EntryOverview, wish: Drain) -> list[str]:
    """List what a quiet drain does not promise."""
    entries, machine = entries_of(seen), wish.machine
    notes = _left_out(entries)
    own = entries.living.get(machine)
    passes_on = "Its entry passes them to the other machines while it runs."
    if wish.app_only:
        notes.append(f"Customers still connect to {machine}. {passes_on}")
    elif not _is_steered(seen):
        notes.append(
            f"Flightmode does not manage your DNS, so customers may still connect to {machine}. "
            + passes_on
        )
    elif own is not None and own.requests and seen.site.floating is None:
        notes.append(f"Clients that ignore the TTL may still connect to {machine}. {passes_on}")
    return notes


def until_back(seen: EntryOverview, machine: str, revision: int) -> list[Wait]:
    """List what an undrain waits for."""
    entries = entries_of(seen)
    waits = list(_not_obeyed(seen, entries, revision))
    if machine in entries.down:
        waits.append(Wait("entry", machine, f"the entry on {machine} is down"))
    for name, report in entries.living.items():
        if report.obeys >= revision:
            waits.extend(_not_sending(name, report, machine))
    return [*waits, *_not_in_dns(seen, machine)]


def until_maintenance(seen: EntryOverview, revision: int, *, on: bool) -> list[Wait]:
    """List what the start or the end of a maintenance waits for."""
    entries = entries_of(seen)
    does = "does not show the maintenance page yet" if on else "still shows the maintenance page"
    return [
        *_not_obeyed(seen, entries, revision),
        *(
            Wait("orders", name, f"the entry on {name} {does}")
            for name, report in entries.living.items()
            if report.obeys >= revision and report.in_maintenance != on
        ),
    ]


def caveats(seen: EntryOverview) -> list[str]:
    """List what a complete undrain or change of maintenance does not promise."""
    notes = _left_out(entries_of(seen))
    if not any(app.is_up for each in entries_of(seen).living.values() for app in each.apps):
        notes.append("No application is up, so customers get the maintenance page.")
    return notes


def until_ready(seen: EntryOverview) -> list[Wait]:
    """List what is missing until every machine is healthy, in DNS, and has a real certificate."""
    entries = entries_of(seen)
    # What the entries do is checked below, so they need not have seen the latest wishes.
    waits = list(_not_obeyed(seen, entries, 0))
    if seen.wishes.maintenance is not None:
        waits.append(Wait("wish", "", "maintenance is on"))
    for machine in (each.name for each in seen.site.machines):
        if drain_of(seen, machine) is None:
            waits.extend(_not_serving(seen, entries, machine))
        else:
            waits.append(Wait("wish", machine, f"{machine} is drained"))
    for name, report in entries.living.items():
        if report.problem and report.obeys >= 0:
            waits.append(Wait("entry", name, f"the entry on {name}: {report.problem}"))
        if report.in_maintenance and seen.wishes.maintenance is None:
            waits.append(Wait("orders", name, f"{name} still shows the maintenance page"))
        if lack := _lacks_certificate(seen, name, report):
            waits.append(Wait("certificate", name, _with(lack, seen.certificate.problem)))
    # What concerns the whole site was found once for each machine.
    return list({each.text: each for each in waits}.values())


def _lacks_certificate(seen: EntryOverview, name: str, report: EntryReport) -> str:
    if not report.fingerprint or (report.ends_wall_s or inf) <= seen.wall_s:
        return f"{name} has no valid certificate"
    if seen.site.has_own_certificate or not knows_records(seen):
        return ""
    if missing := [e for e in seen.site.domains if not is_covered(e, seen.certificate.domains)]:
        return f"the authority has issued no certificate for {', '.join(missing)} yet"
    is_old = report.fingerprint != seen.certificate.fingerprint
    return f"{name} does not have the newest certificate yet" if is_old else ""


def _not_serving(seen: EntryOverview, entries: Entries, machine: str) -> Iterator[Wait]:
    health = health_of(seen.site, seen.probes)
    for name, report in entries.living.items():
        yield from _not_sending(name, report, machine)
    for each in (health[address] for address in addresses_of(seen, machine)):
        if not each.works:
            what = f"fails: {each.evidence}" if each.looks else "has not been probed recently"
            yield Wait("entry", machine, f"{each.address} of {machine} {what}")
    yield from _not_in_dns(seen, machine)


def _not_obeyed(seen: EntryOverview, entries: Entries, revision: int) -> Iterator[Wait]:
    if not has_arrived(seen, revision):
        yield Wait("etcd", "", "no node has the latest records from etcd")
    if not entries.living and not entries.unknown:
        yield Wait("entry", "", "all entries are down")
    for name, why in entries.unknown.items():
        yield Wait("entry", name, why)
    for name, report in entries.living.items():
        if report.obeys < revision:
            text = _with(f"the entry on {name} has not followed yet", report.problem)
            yield Wait("orders", name, text)


def _not_sending(name: str, report: EntryReport, machine: str) -> Iterator[Wait]:
    app = app_in(report, machine)
    if app is None:
        yield Wait("orders", name, f"the entry on {name} does not know {machine}")
    elif app.is_drained:
        yield Wait("orders", name, f"the entry on {name} does not send to {machine} yet")
    elif not app.is_up:
        text = f"the application on {machine} fails the health check of {name}"
        yield Wait("application", machine, _with(text, app.evidence))


def _still_in_dns(seen: EntryOverview, machine: str) -> Iterator[Wait]:
    for address in addresses_of(seen, machine):
        records = records_for(seen, address)
        if records is None:
            yield _dns_unknown(seen, machine)
            return
        holding = [each for each in records if address in each.values]
        if holding:
            is_last = any(each.kind == "A" and len(each.values) == 1 for each in holding)
            why = seen.dns.problem or ("the last address is never removed" if is_last else "")
            yield Wait("dns", machine, _with(f"{address} is still in DNS", why))


def _still_cached(seen: EntryOverview, machine: str, seen_out_s: float) -> Iterator[Wait]:
    left_s = max(cached_s(seen, each, seen_out_s) for each in addresses_of(seen, machine))
    if left_s > 0:
        text = f"clients may remember the address of {machine} for another {duration(left_s)}"
        yield Wait("ttl", machine, text)


def _not_in_dns(seen: EntryOverview, machine: str) -> Iterator[Wait]:
    if seen.site.floating and (text := not_served(seen, machine)):
        yield Wait("floating", machine, text)
    if seen.site.ttl_s is None:
        return
    health = health_of(seen.site, seen.probes)
    for address in addresses_of(seen, machine):
        published = is_published(seen, address)
        if published is None:
            yield _dns_unknown(seen, machine)
            return
        if not published:
            why = seen.dns.problem or health[address].evidence
            yield Wait("dns", machine, _with(f"{address} is not in DNS yet", why))


def _is_steered(seen: EntryOverview) -> bool:
    """Whether Flightmode decides to which machines customers connect."""
    return seen.site.ttl_s is not None or seen.site.floating is not None


def _dns_unknown(seen: EntryOverview, machine: str) -> Wait:
    text = f"no node knows whether {machine} is in DNS"
    return Wait("dns", machine, _with(text, seen.dns.problem))


def _left_out(entries: Entries) -> list[str]:
    return [f"The entry on {name} is down. It follows when it is back." for name in entries.down]


def _with(text: str, reason: str) -> str:
    return f"{text}: {reason}" if reason else text
