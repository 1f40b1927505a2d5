"""Checks that the floating or anycast address leads to an entry that works, and could move."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from flightmode.health import entry_finding_codes as lacks
from flightmode.health.client_findings import sanitize_remote_text
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding
from flightmode.model.text.format_duration import humanize_duration
from flightmode.parts.entry.floating.rules.holder import IDLE_EVERY_S, explain_dead_address, health_by_machine
from flightmode.parts.entry.floating.rules.progress import floating_address_holder
from flightmode.parts.entry.state.rules.overview import has_fresh_records
from flightmode.parts.entry.state.rules.site_facts import DEAD_S, FOLLOWS_S, SiteFacts, site_facts_of

_UNKEPT_S: Final = 2 * IDLE_EVERY_S


def check_address_serves(facts: HealthFacts) -> Iterator[Finding]:
    """Check the address that customers use.  If no entry works, another finding says so."""
    entry = site_facts_of(facts.evidence)
    floating = None if entry is None else entry.seen.site.floating
    if entry is None or floating is None or not _has_working_entry(entry):
        return
    overview = entry.seen
    address = floating.address
    # During a move the address is still on its last holder, as far as anybody knows.
    is_ours = not floating.is_anycast and overview.floating.address == address and overview.floating.moves
    last = overview.floating.moves[-1].machine if is_ours else ""
    health = health_by_machine(overview.site, overview.probes).get(last)
    if health is not None and health.is_down(DEAD_S):
        text = f"{address} is still on {last}, whose entry is down ({sanitize_remote_text(health.failure_description)})"
        yield lacks.AddressFails.build_finding(text, last)
    elif (last or floating.is_anycast) and (why := explain_dead_address(overview.site, overview.probes, last, DEAD_S)):
        text = f"{address} fails ({sanitize_remote_text(why)}), although {last or 'an entry'} works"
        yield lacks.AddressFails.build_finding(text)


def _has_working_entry(entry: SiteFacts) -> bool:
    return any(health.works for health in entry.health_by_address.values())


def check_address_can_move(facts: HealthFacts) -> Iterator[Finding]:
    """Check that the hook works, and that somebody calls it."""
    entry = site_facts_of(facts.evidence)
    floating = None if entry is None else entry.seen.site.floating
    if entry is None or floating is None:
        return
    if not floating.is_anycast:
        yield from (_check_address_holder(entry, floating.address) if has_fresh_records(entry.seen) else ())
        return
    for name, report in entry.reports.items():
        if report.hook_problem:
            text = f"the hook for {floating.address} fails on {name}: {sanitize_remote_text(report.hook_problem)}"
            finding = lacks.AddressStuck.build_finding(text, name)
            yield replace(finding, blinds=not any(other.announces for other in entry.reports.values()))


def _check_address_holder(entry: SiteFacts, address: str) -> Iterator[Finding]:
    record = entry.seen.floating
    holder = floating_address_holder(entry.seen)
    if record.problem:
        took = humanize_duration(entry.seconds_since(record.problem_wall_s))
        text = f"the hook has failed for {took} ({sanitize_remote_text(record.problem)}): {address} can't move"
    elif holder and (ago_s := entry.seconds_since(record.seen_wall_s)) > _UNKEPT_S:
        text = f"no steward has looked after {address} for {humanize_duration(ago_s)}"
    elif not holder and entry.seconds_since(record.wanted_wall_s) > FOLLOWS_S:
        if not _has_working_entry(entry):
            return
        text = f"no steward has put {address} on an entry yet"
    else:
        return
    yield replace(lacks.AddressStuck.build_finding(text), blinds=not holder)
