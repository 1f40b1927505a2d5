"""Shows the web entry: its machines, its addresses, its certificate and the changes of DNS."""

from collections.abc import Iterable, Iterator
from dataclasses import asdict
from typing import Final

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.printable import escape_unprintable
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.operations.local.formatting import format_time
from flightmode.parts.entry.checks.rules.readiness import list_readiness_waits
from flightmode.parts.entry.drain.rules.progress import find_app_state, find_drain
from flightmode.parts.entry.floating.rules.progress import floating_address_holder
from flightmode.parts.entry.state.rules.address_health import health_by_address
from flightmode.parts.entry.state.rules.overview import (
    classify_entries,
    has_fresh_records,
    is_address_in_dns,
    is_app_up,
    list_address_changes,
)
from flightmode.store import codec

_CHANGES: Final = 5
_OVERDUE_S: Final = 25.0
"""A living node publishes its probes more often."""
_YES_NO: Final = {True: "yes", False: "no", None: "unknown"}
_UP_DOWN: Final = {True: "up", False: "down", None: "unknown"}


def entry_json(seen: EntryOverview) -> dict[str, object]:
    """Return the answer of GET /entry, with the verdict in front."""
    missing = [asdict(each) for each in list_readiness_waits(seen)]
    return {"ready": not missing, "missing": missing, **codec.to_data(seen)}


def render_entry_status(seen: EntryOverview) -> RenderableType:
    """Render the verdict, what is missing, the machines, the addresses, and notes."""
    missing = list_readiness_waits(seen)
    verdict = "something needs your attention" if missing else "every machine serves"
    return Group(
        _printable_text(f"{', '.join(seen.site.domains)}: {verdict}", f"bold {'yellow' if missing else 'green'}"),
        *(_printable_text(f"- {each.text}", "yellow") for each in missing),
        Text(),
        _build_table(("machine", "entry", "application", "requests under way"), _machine_rows(seen)),
        Text(),
        _build_table(("address", "machine", "in DNS", "probes"), _address_rows(seen)),
        Text(),
        *map(
            _printable_text,
            (
                *_describe_active_requests(seen),
                *_describe_traffic_steering(seen),
                *_describe_certificate(seen),
                *_describe_dns_changes(seen),
            ),
        ),
    )


def _printable_text(text: str, style: str = "") -> Text:
    return Text(escape_unprintable(text), style=style)


def _build_table(titles: Iterable[str], rows: Iterable[Iterable[str]]) -> Table:
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0))
    for title in titles:
        table.add_column(title, header_style="dim")
    for row in rows:
        table.add_row(*map(_printable_text, row))
    return table


def _machine_rows(seen: EntryOverview) -> Iterator[tuple[str, ...]]:
    entries = classify_entries(seen)
    for name in (each.name for each in seen.site.machines):
        state = "up" if name in entries.living else "down" if name in entries.down else "unknown"
        app = _UP_DOWN[is_app_up(name, entries.living)]
        views = [view for each in entries.living.values() if (view := find_app_state(each, name))]
        under_way = f"{sum(each.under_way for each in views)}" if views else "unknown"
        yield name, state, f"{app}, drained" if find_drain(seen, name) else app, under_way


def _address_rows(seen: EntryOverview) -> Iterator[tuple[str, ...]]:
    named = {each.node: _label_with_probe_age(each.node, seen.wall_s - each.wall_s) for each in seen.probes}
    for address, health in health_by_address(seen.site, seen.probes).items():
        sides = ("passes", health.nodes_seeing_success()), ("FAILS", health.nodes_seeing_failure())
        probes = "; ".join(f"{what} from {', '.join(named[each] for each in nodes)}" for what, nodes in sides if nodes)
        published = "by hand" if seen.site.ttl_s is None else _YES_NO[is_address_in_dns(seen, address)]
        yield address, health.machine, "" if seen.site.floating else published, probes or "none"


def _label_with_probe_age(node: str, ago_s: float) -> str:
    """A dead node's last probes count for a while.  They must not look like news."""
    return node if ago_s < _OVERDUE_S else f"{node} ({humanize_duration(ago_s)} ago)"


def _describe_active_requests(seen: EntryOverview) -> Iterator[str]:
    if (on := seen.wishes.maintenance) is not None:
        yield f"maintenance: by {on.by} since {format_time(on.wall_s)}"
    for each in seen.wishes.drains:
        only = ", application only" if each.app_only else ""
        yield f"drain: {each.machine} by {each.by} since {format_time(each.wall_s)}{only}"


def _describe_traffic_steering(seen: EntryOverview) -> Iterator[str]:
    site, ledger = seen.site, seen.dns
    if site.floating is not None and site.floating.is_anycast:
        names = [name for name, each in classify_entries(seen).living.items() if each.announces]
        yield f"anycast: {site.floating.address} is announced by {', '.join(names) or 'nobody'}"
    elif site.floating is not None:
        holder = floating_address_holder(seen) or "an unknown machine"
        yield f"floating address: {site.floating.address} is on {holder}"
    elif site.ttl_s is None:
        yield "DNS: not managed, so a dead machine keeps its address. See [entry.dns]."
    elif not ledger.read_wall_s:
        yield f"DNS: not read yet{f': {ledger.problem}' if ledger.problem else ''}"
    else:
        ttl_s = max((each.ttl_s for each in ledger.records if each.ttl_s), default=site.ttl_s)
        ago = humanize_duration(seen.wall_s - ledger.read_wall_s)
        yield f"DNS: TTL {ttl_s} s; {ledger.node} keeps the records, and read them {ago} ago"
        if ledger.problem:
            yield f"DNS: the provider fails since {format_time(ledger.problem_wall_s)}: {ledger.problem}"
        for records in ledger.records:
            if others := sorted(set(records.values) - {*site.machine_by_address, *ledger.owned}):
                yield f"DNS: {records.name} also has {', '.join(others)}, where no entry is"


def _describe_certificate(seen: EntryOverview) -> Iterator[str]:
    stored, is_own = seen.certificate, seen.site.has_own_certificate
    ends = [e.ends_wall_s for e in classify_entries(seen).living.values() if e.fingerprint]
    ends_wall_s = min((each for each in ends if each), default=None)
    if ends_wall_s is None:
        yield "certificate: no entry is known to serve one"
    else:
        left_s = ends_wall_s - seen.wall_s
        text = f"valid for another {humanize_duration(left_s)}" if left_s > 0 else "expired"
        due_s = stored.renew_wall_s - seen.wall_s
        if is_own:
            text += "; it is your own, so you renew it"
        elif stored.renew_wall_s:
            text += f"; renewal in {humanize_duration(due_s)}" if due_s > 0 else "; its renewal is due"
        yield f"certificate: {text}"
    if stored.problem and not is_own:
        yield f"certificate: orders fail since {format_time(stored.problem_wall_s)}: {stored.problem}"


def _describe_dns_changes(seen: EntryOverview) -> Iterator[str]:
    changes = list_address_changes(seen)[-_CHANGES:]
    if changes:
        yield "latest changes:" if has_fresh_records(seen) else "latest known changes:"
    for each in changes:
        yield f"  {format_time(each.wall_s)}  {each.what}: {each.why}"
