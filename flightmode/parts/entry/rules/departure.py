"""Decides when a machine that has left `entry.machines` may lose its entry."""

from collections.abc import Collection

from flightmode.model.duration import duration
from flightmode.model.entry_overview import EntryOverview
from flightmode.parts.entry.rules.drain import Wait
from flightmode.parts.entry.rules.floating_progress import holder_of
from flightmode.parts.entry.rules.overview import (
    IDLE_READ_S,
    LEDGER_FRESH_S,
    cached_s,
    knows_records,
)


def until_gone(seen: EntryOverview, machine: str, addresses: Collection[str]) -> list[Wait]:
    """List what must happen until no customer is sent to the machine's former `addresses`."""
    site, ledger = seen.site, seen.dns
    if machine in site.addresses.values():
        return [Wait("orders", machine, f"the nodes still have {machine} in their [entry]")]
    if site.floating is not None and not site.floating.is_anycast:
        holder = holder_of(seen)
        text = f"{site.floating.address} is not known to be on another machine yet"
        return [] if holder and holder != machine else [Wait("floating", machine, text)]
    former = sorted({*addresses} - site.addresses.keys())
    if site.ttl_s is None or not former:
        return []
    known_wall_s = min(ledger.wall_s, ledger.read_wall_s + IDLE_READ_S)
    if not knows_records(seen) or seen.wall_s - known_wall_s > LEDGER_FRESH_S:
        return [Wait("dns", machine, f"no node knows whether {machine} is in DNS")]
    waits = []
    for address in former:
        holding = [each for each in ledger.records if address in each.values]
        if holding:
            is_last = any(len(each.values) == 1 for each in holding)
            why = ledger.problem or ("no other entry is healthy yet" if is_last else "")
            text = f"{address} is still in DNS"
            waits.append(Wait("dns", machine, f"{text}: {why}" if why else text))
        elif (left_s := cached_s(seen, address)) > 0:
            text = f"clients may remember {address} for another {duration(left_s)}"
            waits.append(Wait("ttl", machine, text))
    return waits
