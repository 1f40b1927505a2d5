"""Decides when a machine that has left `entry.machines` may lose its entry."""

from collections.abc import Collection

from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.parts.entry.floating.rules.progress import floating_address_holder
from flightmode.parts.entry.state.rules.overview import (
    IDLE_READ_S,
    LEDGER_FRESH_S,
    PendingCondition,
    cache_time_left_s,
    has_fresh_records,
)


def list_removal_waits(overview: EntryOverview, machine: str, addresses: Collection[str]) -> list[PendingCondition]:
    """List what must happen until no customer is sent to the machine's former `addresses`."""
    site = overview.site
    ledger = overview.dns
    if machine in site.machine_by_address.values():
        return [PendingCondition("orders", machine, f"the nodes still have {machine} in their [entry]")]
    if site.floating is not None and not site.floating.is_anycast:
        holder = floating_address_holder(overview)
        text = f"{site.floating.address} is not known to be on another machine yet"
        return [] if holder and holder != machine else [PendingCondition("floating", machine, text)]
    former = sorted({*addresses} - site.machine_by_address.keys())
    if site.ttl_s is None or not former:
        return []
    known_wall_s = min(ledger.wall_s, ledger.read_wall_s + IDLE_READ_S)
    if not has_fresh_records(overview) or overview.wall_s - known_wall_s > LEDGER_FRESH_S:
        return [PendingCondition("dns", machine, f"no node knows whether {machine} is in DNS")]
    waits = []
    for address in former:
        holding = [records for records in ledger.records if address in records.values]
        if holding:
            is_last = any(len(records.values) == 1 for records in holding)
            why = ledger.problem or ("no other entry is healthy yet" if is_last else "")
            text = f"{address} is still in DNS"
            waits.append(PendingCondition("dns", machine, f"{text}: {why}" if why else text))
        elif (left_s := cache_time_left_s(overview, address)) > 0:
            text = f"clients may remember {address} for another {humanize_duration(left_s)}"
            waits.append(PendingCondition("ttl", machine, text))
    return waits
