"""The web entry's part of /status."""

from flightmode.model.monitoring.status import StatusEntry, StatusEntryMachine
from flightmode.parts.entry.haproxy.rules.overload_findings import describe_absorbed_overload
from flightmode.parts.entry.state.rules.site_facts import EntryMachineFacts, SiteFacts


def entry_status(entry: SiteFacts) -> StatusEntry:
    """Summarize the entries."""
    ends = (report.ends_wall_s for report in entry.reports.values() if report.fingerprint)
    return StatusEntry(
        domains=entry.seen.site.domains,
        machines=tuple(
            StatusEntryMachine(name=machine.name, state=_machine_state_label(machine), in_dns=machine.in_dns)
            for machine in entry.machines
        ),
        maintenance=entry.in_maintenance,
        certificate_ends_wall_s=min(filter(None, ends), default=None),
        overload=describe_absorbed_overload(entry),
    )


def _machine_state_label(machine: EntryMachineFacts) -> str:
    if machine.drain is not None:
        return "drained"
    if machine.report is not None and machine.app_is_up is False:
        return "no application"
    if machine.dead_addresses(0.0):
        return "down"
    return "serving" if machine.works and machine.report and machine.app_is_up else "unknown"
