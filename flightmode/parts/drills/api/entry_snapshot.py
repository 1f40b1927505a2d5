"""Collects what the rules of drills know of the web entries."""

from collections.abc import Iterator
from typing import Final

from flightmode.health.facts import CustomerEvidence
from flightmode.parts.drills.rules.cluster_snapshot import DrillEntrySnapshot
from flightmode.parts.entry.api.status import entry_status
from flightmode.parts.entry.floating.rules.progress import floating_address_holder
from flightmode.parts.entry.state.rules.site_facts import EntryMachineFacts, SiteFacts, site_facts_of

_CHANGE_S: Final = 12.0
"""What a slow DNS provider needs for each further record."""


def snapshot_entries(evidence: CustomerEvidence) -> Iterator[DrillEntrySnapshot]:
    if (site := site_facts_of(evidence)) is None:
        return
    for each, machine in zip(entry_status(site).machines, site.machines, strict=True):
        report = site.reports.get(each.name)
        obstacle = "" if report is None else report.fault_obstacle
        if obstacle is None:
            obstacle = "its entry has not reported on its fault runner"
        holds = site.seen.floating.holder == each.name
        is_bypassed, after_s = (_is_entry_bypassed(site, machine), _traffic_shift_delay_s(site, machine))
        yield DrillEntrySnapshot(each.name, each.state, each.in_dns, obstacle, holds, is_bypassed, after_s)


def _traffic_shift_delay_s(site: SiteFacts, machine: EntryMachineFacts) -> float:
    own = site.seen.site
    if own.floating is not None:
        return own.floating.after_s
    return own.after_s + _CHANGE_S * (len(own.domains) * len(machine.addresses) - 1)


def _is_entry_bypassed(site: SiteFacts, machine: EntryMachineFacts) -> bool:
    floating = site.seen.site.floating
    if floating is None:
        return machine.in_dns is False
    if floating.is_anycast:
        return machine.last is not None and machine.last.report.announces is False
    return floating_address_holder(site.seen) not in ("", machine.name)
