"""Checks that the floating or anycast address leads to an entry that works, and could move."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from flightmode.model.duration import duration
from flightmode.parts.entry.rules import shortfalls as lacks
from flightmode.parts.entry.rules.facts import DEAD_S, FOLLOWS_S, SiteFacts
from flightmode.parts.entry.rules.floating import IDLE_EVERY_S, health_by_machine, unanswered
from flightmode.parts.entry.rules.floating_progress import holder_of
from flightmode.parts.entry.rules.overview import knows_records
from flightmode.preflight.clients import quoted
from flightmode.preflight.facts import Facts
from flightmode.preflight.finding import Finding

_UNKEPT_S: Final = 2 * IDLE_EVERY_S


def the_address_serves(facts: Facts) -> Iterator[Finding]:
    """Check the address that customers use.  If no entry works, another finding says so."""
    entry = facts.evidence.entry
    floating = None if entry is None else entry.seen.site.floating
    if entry is None or floating is None or not any(e.works for e in entry.health.values()):
        return
    seen, address = entry.seen, floating.address
    # During a move the address is still on its last holder, as far as anybody knows.
    is_ours = not floating.is_anycast and seen.floating.address == address and seen.floating.moves
    last = seen.floating.moves[-1].machine if is_ours else ""
    health = health_by_machine(seen.site, seen.probes).get(last)
    if health is not None and health.is_down(DEAD_S):
        text = f"{address} is still on {last}, whose entry is down ({quoted(health.evidence)})"
        yield lacks.AddressFails.found(text, last)
    elif (last or floating.is_anycast) and (
        why := unanswered(seen.site, seen.probes, last, DEAD_S)
    ):
        text = f"{address} fails ({quoted(why)}), although {last or 'an entry'} works"
        yield lacks.AddressFails.found(text)


def the_address_can_move(facts: Facts) -> Iterator[Finding]:
    """Check that the hook works, and that somebody calls it."""
    entry = facts.evidence.entry
    floating = None if entry is None else entry.seen.site.floating
    if entry is None or floating is None:
        return
    if not floating.is_anycast:
        yield from _of_holder(entry, floating.address) if knows_records(entry.seen) else ()
        return
    for name, report in entry.reports.items():
        if report.hook_problem:
            text = f"the hook for {floating.address} fails on {name}: {quoted(report.hook_problem)}"
            found = lacks.AddressStuck.found(text, name)
            yield replace(found, blinds=not any(e.announces for e in entry.reports.values()))


def _of_holder(entry: SiteFacts, address: str) -> Iterator[Finding]:
    record, holder = entry.seen.floating, holder_of(entry.seen)
    if record.problem:
        took = duration(entry.since_s(record.problem_wall_s))
        text = f"the hook has failed for {took} ({quoted(record.problem)}): {address} can't move"
    elif holder and (ago_s := entry.since_s(record.seen_wall_s)) > _UNKEPT_S:
        text = f"no steward has looked after {address} for {duration(ago_s)}"
    elif not holder and entry.since_s(record.wanted_wall_s) > FOLLOWS_S:
        if not any(each.works for each in entry.health.values()):
            return
        text = f"no steward has put {address} on an entry yet"
    else:
        return
    yield replace(lacks.AddressStuck.found(text), blinds=not holder)
