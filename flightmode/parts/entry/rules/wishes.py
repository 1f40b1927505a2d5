"""The rules for drains and maintenance.  Each returns the new wishes, and may be repeated."""

from collections.abc import Mapping
from dataclasses import replace

from flightmode.errors import DrainRefused, RequestWrong
from flightmode.model.entry import Drain, EntryReport, Maintenance, Site, Wishes
from flightmode.model.entry_overview import EntryOverview
from flightmode.parts.entry.rules.overview import entries_of


def drain(wishes: Wishes, wanted: Drain, seen: EntryOverview) -> Wishes:
    """Add a drain.  Raises DrainRefused if no other application would serve the customers."""
    _check_machine(wanted.machine, seen.site)
    before = next((each for each in wishes.drains if each.machine == wanted.machine), None)
    if before is None:
        _check_others(wishes, wanted.machine, seen)
    elif before.app_only == wanted.app_only:
        if before.is_behind or not wanted.is_behind:
            return wishes
        wanted = replace(before, is_behind=True)
    return replace(wishes, drains=(*_without(wishes, wanted.machine), wanted))


def undrain(wishes: Wishes, machine: str, site: Site) -> Wishes:
    """End a drain, also that of a machine that has left flightmode.toml."""
    others = _without(wishes, machine)
    if others == wishes.drains:
        _check_machine(machine, site)
    return replace(wishes, drains=others)


def maintain(wishes: Wishes, wanted: Maintenance | None) -> Wishes:
    """Begin or end the maintenance.  One that is already on keeps its beginning."""
    return replace(wishes, maintenance=wanted and (wishes.maintenance or wanted))


def of_site(wishes: Wishes, site: Site) -> Wishes:
    """Leave out the drains of machines that have left flightmode.toml."""
    names = {each.name for each in site.machines}
    return replace(wishes, drains=tuple(each for each in wishes.drains if each.machine in names))


def app_is_up(machine: str, reports: Mapping[str, EntryReport]) -> bool | None:
    """Whether that machine's application passes its health check.  None: no entry knows.

    Its own entry decides, because the others can't tell it from a broken link.
    """
    judges = (reports[machine],) if machine in reports else reports.values()
    views = [app.is_up for each in judges for app in each.apps if app.machine == machine]
    return any(views) if views else None


def _check_others(wishes: Wishes, machine: str, seen: EntryOverview) -> None:
    reports, drained = entries_of(seen).living, {each.machine for each in wishes.drains}
    others = [each.name for each in seen.site.machines if each.name != machine]
    # Customers keep coming to the drained machine's entry, which then has to forward them.
    own = {app.machine: app.is_up for app in reports[machine].apps} if machine in reports else {}
    reasons = []
    for other in others:
        is_up = app_is_up(other, reports)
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


def _check_machine(machine: str, site: Site) -> None:
    names = [each.name for each in site.machines]
    if machine not in names:
        text = f"{machine[:80]!r} has no web entry; choose from: {', '.join(names)}"
        raise RequestWrong(text, hint="flightmode entry")


def _without(wishes: Wishes, machine: str) -> tuple[Drain, ...]:
    return tuple(each for each in wishes.drains if each.machine != machine)
