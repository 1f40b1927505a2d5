"""Reads an `EntryOverview`: which entries and applications run, and which addresses are in DNS."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from math import ceil, inf
from typing import Final

from flightmode.model.web.entry import REPORT_EVERY_S, DnsRecordSet, EntryReport, dns_record_type
from flightmode.model.web.entry_overview import AddressChange, EntryOverview, LatestEntryReport
from flightmode.parts.entry.state.rules.address_health import AddressHealth, health_by_address

REPORT_FRESH_S: Final = 3 * REPORT_EVERY_S
RECORDS_FRESH_S: Final = 30.0
LEDGER_FRESH_S: Final = 180.0
"""The duty `dns` writes its ledger at least once a minute."""
IDLE_READ_S: Final = 600.0
"""It reads the provider this often while nothing changes."""
_API_CHANGE_S: Final = 30
"""For one change at a slow provider, with the reads before and after it."""


def merge_overviews(overviews: Sequence[EntryOverview]) -> EntryOverview:
    """Combine the nodes' answers: the newest records, and each entry's newest report."""
    best = min(overviews, key=_staleness_key)
    latest_by_machine: dict[str, LatestEntryReport] = {}
    reports = [latest for overview in overviews for latest in overview.entries]
    for latest in sorted(reports, key=lambda report: report.ago_s):
        latest_by_machine.setdefault(latest.report.machine, latest)
    return replace(best, entries=tuple(latest_by_machine[name] for name in sorted(latest_by_machine)))


def _staleness_key(overview: EntryOverview) -> tuple[bool, int, float]:
    ago_s = inf if overview.records_ago_s is None else overview.records_ago_s
    return not has_fresh_records(overview), -overview.wishes_revision, ago_s


def has_fresh_records(overview: EntryOverview) -> bool:
    """Whether etcd has recently confirmed the wishes, the probes and the ledger."""
    return overview.records_ago_s is not None and overview.records_ago_s <= RECORDS_FRESH_S


@dataclass(frozen=True, slots=True)
class EntriesByLiveness:
    """The site's entries, by what is known of them."""

    living: dict[str, EntryReport]
    down: tuple[str, ...]
    """They don't report a running HAProxy, and two nodes can't get through to them."""
    unknown: dict[str, str]
    """They may serve customers.  Each with a sentence that says why nobody knows."""


def classify_entries(overview: EntryOverview) -> EntriesByLiveness:
    """Sort the entries.  Silence alone proves nothing: HAProxy serves without its controller."""
    latest_by_machine = {latest.report.machine: latest for latest in overview.entries}
    health = health_by_address(overview.site, overview.probes if has_fresh_records(overview) else ())
    living = {}
    down = []
    unknown = {}
    for machine in overview.site.machines:
        name = machine.name
        last = latest_by_machine.get(machine.name)
        report = last.report if last is not None and last.ago_s <= REPORT_FRESH_S else None
        if report is not None and report.is_running:
            living[name] = report
        elif all(_is_entry_down(health[address], overview.site.after_s) for address in machine.addresses):
            down.append(name)
        elif report is not None:
            unknown[name] = f"HAProxy on {name} does not answer: {report.problem or 'no reason'}"
        else:
            unknown[name] = f"the entry on {name} does not report, but may still serve customers"
    return EntriesByLiveness(living, tuple(down), unknown)


def _is_entry_down(health: AddressHealth, after_s: float) -> bool:
    """Whether it is down, and not only its application: an entry that answers with 503 lives."""
    return health.is_down(after_s) and not any(look.is_reached for _, look in health.looks)


def longest_ttl_s(overview: EntryOverview) -> int:
    """Return how long clients may remember an address that left now.  0: DNS is unmanaged."""
    if overview.site.ttl_s is None:
        return 0
    ttls_s = (records.ttl_s or 0 for records in overview.dns.records)
    return max([overview.site.ttl_s, ceil(old_ttl_left_s(overview)), *ttls_s])


def old_ttl_left_s(overview: EntryOverview) -> float:
    """Return how much longer clients may have the records from before their TTL was shortened."""
    return max(overview.dns.cached_until_wall_s - overview.wall_s, 0.0)


def cache_time_left_s(overview: EntryOverview, address: str, seen_out_s: float | None = None) -> float:
    """Return how much longer clients may remember an address that is out of DNS.

    `seen_out_s` is how long the caller has seen it out.  Without it, an address whose removal the
    ledger does not list counts as long gone.
    """
    left_s = [old_ttl_left_s(overview)]
    for records in overview.dns.records:
        if records.kind != dns_record_type(address):
            continue
        changes = [
            change for change in overview.dns.changes if (change.name, change.address) == (records.name, address)
        ]
        out_s = [overview.wall_s - change.wall_s for change in changes[-1:] if not change.is_added]
        out_s += [] if seen_out_s is None else [seen_out_s]
        left_s.append(client_cache_time_s(overview) - max(out_s, default=inf))
    return max(left_s)


def client_cache_time_s(overview: EntryOverview) -> float:
    """Return how long clients may use an address after the provider has confirmed its removal.

    The TTL only begins when the last name server has the change.  The trials have measured that.
    """
    measured = (took_s or 0 for trial in overview.trials for _, took_s in trial.servers)
    return longest_ttl_s(overview) + round(max([overview.site.publish_s, *measured]))


def dns_change_time_s(overview: EntryOverview, addresses: Sequence[str]) -> int:
    """Return how long the provider may take to add or remove these addresses, one name after another."""
    is_immediate = overview.site.publish_s == 0
    return 0 if is_immediate else _API_CHANGE_S * len(overview.site.domains) * len(addresses)


def machine_addresses(overview: EntryOverview, machine: str) -> tuple[str, ...]:
    """Return the public addresses of a machine."""
    return tuple(address for address, name in overview.site.machine_by_address.items() if name == machine)


def record_sets_for_address(overview: EntryOverview, address: str) -> tuple[DnsRecordSet, ...] | None:
    """Return the records of each domain where this address belongs.  None: some are unknown."""
    if not has_fresh_records(overview) or overview.wall_s - overview.dns.wall_s > LEDGER_FRESH_S:
        return None
    known = {records.name: records for records in overview.dns.records if records.kind == dns_record_type(address)}
    if not known.keys() >= set(overview.site.domains):
        return None
    return tuple(known[name] for name in overview.site.domains)


def is_address_in_dns(overview: EntryOverview, address: str) -> bool | None:
    """Whether every domain has this address.  None: unknown."""
    records = record_sets_for_address(overview, address)
    return None if records is None else all(address in record_set.values for record_set in records)


def list_address_changes(overview: EntryOverview) -> list[AddressChange]:
    """List the changes of DNS and the moves of the floating address, oldest first."""
    changes = [
        AddressChange(move.wall_s, move.node, f"moved {overview.floating.address} to {move.machine}", move.why)
        for move in overview.floating.moves
    ]
    for change in overview.dns.changes:
        address = f"{change.address} ({change.machine})" if change.machine else change.address
        what = f"added {address} to" if change.is_added else f"removed {address} from"
        changes.append(AddressChange(change.wall_s, change.node, f"{what} {change.name}", change.why))
    return sorted(changes, key=lambda change: change.wall_s)


def is_app_up(machine: str, reports: Mapping[str, EntryReport]) -> bool | None:
    """Whether that machine's application passes its health check.  None: no entry knows.

    Its own entry decides, because the others can't tell it from a broken link.
    """
    reporters = (reports[machine],) if machine in reports else reports.values()
    views = [app.is_up for report in reporters for app in report.apps if app.machine == machine]
    return any(views) if views else None


@dataclass(frozen=True, slots=True)
class PendingCondition:
    """One thing that is not as it should be yet."""

    topic: str
    """A word like "dns".  With `machine`, it stays the same while the text changes."""
    machine: str
    text: str


def append_reason(text: str, reason: str) -> str:
    """Add the reason to the text, if there is one."""
    return f"{text}: {reason}" if reason else text
