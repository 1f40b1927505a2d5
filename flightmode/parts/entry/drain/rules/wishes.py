"""The rules for drains and maintenance.  Each returns the new wishes, and may be repeated."""

from dataclasses import replace

from flightmode.errors import DrainRefused, RequestWrong
from flightmode.model.web.entry import EntryRequests, EntrySite, MachineDrain, MaintenanceMode
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.parts.entry.state.rules.overview import classify_entries, is_app_up


def add_drain(requests: EntryRequests, wanted: MachineDrain, overview: EntryOverview) -> EntryRequests:
    """Add a drain.  Raises DrainRefused if no other application would serve the customers."""
    _require_known_machine(wanted.machine, overview.site)
    before = next((drain for drain in requests.drains if drain.machine == wanted.machine), None)
    if before is None:
        _require_other_app(requests, wanted.machine, overview)
    elif before.app_only == wanted.app_only:
        if before.is_behind or not wanted.is_behind:
            return requests
        wanted = replace(before, is_behind=True)
    return replace(requests, drains=(*_drains_except(requests, wanted.machine), wanted))


def remove_drain(requests: EntryRequests, machine: str, site: EntrySite) -> EntryRequests:
    """End a drain, also that of a machine that has left flightmode.toml."""
    others = _drains_except(requests, machine)
    if others == requests.drains:
        _require_known_machine(machine, site)
    return replace(requests, drains=others)


def set_maintenance(requests: EntryRequests, wanted: MaintenanceMode | None) -> EntryRequests:
    """Begin or end the maintenance.  One that is already on keeps its beginning."""
    return replace(requests, maintenance=wanted and (requests.maintenance or wanted))


def drop_stale_drains(requests: EntryRequests, site: EntrySite) -> EntryRequests:
    """Leave out the drains of machines that have left flightmode.toml."""
    names = {machine.name for machine in site.machines}
    return replace(requests, drains=tuple(drain for drain in requests.drains if drain.machine in names))


def _require_other_app(requests: EntryRequests, machine: str, overview: EntryOverview) -> None:
    reports = classify_entries(overview).living
    drained = {drain.machine for drain in requests.drains}
    others = [listed.name for listed in overview.site.machines if listed.name != machine]
    # Customers keep coming to the drained machine's entry, which then has to forward them.
    own = {app.machine: app.is_up for app in reports[machine].apps} if machine in reports else {}
    reasons = []
    for other in others:
        is_up = is_app_up(other, reports)
        if other in drained:
            reasons.append(f"{other} is drained")
        elif is_up is None:
            reasons.append(f"no entry has reported on the application on {other}")
        elif not is_up:
            reasons.append(f"the application on {other} is down")
        elif own.get(machine) and own.get(other) is False:
            reasons.append(f"{machine} can't reach the application on {other}")
        else:
            return
    raise DrainRefused(
        f"{machine} was not drained, because no application would serve your customers: "
        f"{'; '.join(reasons) or 'it is the only machine'}. "
        "To take the site down on purpose, show the maintenance page"
    )


def _require_known_machine(machine: str, site: EntrySite) -> None:
    names = [listed.name for listed in site.machines]
    if machine not in names:
        text = f"{machine[:80]!r} has no web entry; choose from: {', '.join(names)}"
        raise RequestWrong(text, hint="flightmode entry")


def _drains_except(requests: EntryRequests, machine: str) -> tuple[MachineDrain, ...]:
    return tuple(drain for drain in requests.drains if drain.machine != machine)
