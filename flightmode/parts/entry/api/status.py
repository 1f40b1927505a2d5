"""The web entry's part of /status."""

from pydantic import BaseModel, ConfigDict, Field

from flightmode.parts.entry.rules.site_facts import EntryMachineFacts, SiteFacts


class EntryMachineStatus(BaseModel):
    """One machine with a web entry."""

    model_config = ConfigDict(frozen=True)

    name: str
    state: str = Field(
        description="`serving`; `drained`; `down`: two nodes can't get through; `no application`: "
        "its own fails the health check; `unknown`: a report or a probe is missing."
    )
    in_dns: bool | None = Field(description="Whether DNS has one of its addresses; null: unknown, or not managed.")


class EntryStatus(BaseModel):
    """The web entries at a glance.  `GET /entry` has the details."""

    model_config = ConfigDict(frozen=True)

    domains: tuple[str, ...]
    machines: tuple[EntryMachineStatus, ...]
    maintenance: bool
    certificate_ends_wall_s: float | None = Field(
        description="When the first of the certificates that the entries serve expires."
    )


def entry_status(entry: SiteFacts) -> EntryStatus:
    """Summarize the entries."""
    ends = (each.ends_wall_s for each in entry.reports.values() if each.fingerprint)
    return EntryStatus(
        domains=entry.seen.site.domains,
        machines=tuple(
            EntryMachineStatus(name=each.name, state=_machine_state_label(each), in_dns=each.in_dns)
            for each in entry.machines
        ),
        maintenance=entry.in_maintenance,
        certificate_ends_wall_s=min(filter(None, ends), default=None),
    )


def _machine_state_label(machine: EntryMachineFacts) -> str:
    if machine.drain is not None:
        return "drained"
    if machine.report is not None and machine.app_is_up is False:
        return "no application"
    if machine.dead_addresses(0.0):
        return "down"
    return "serving" if machine.works and machine.report and machine.app_is_up else "unknown"
