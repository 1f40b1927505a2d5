"""Says what a drain or an undrain still waits for, if the site has a floating or anycast address.

Each function returns a sentence, or "" if nothing is left.
"""

from flightmode.model.web.entry_overview import EntryOverview
from flightmode.parts.entry.floating.rules.holder import explain_dead_address
from flightmode.parts.entry.state.rules.overview import append_reason, classify_entries, has_fresh_records


def floating_address_holder(overview: EntryOverview) -> str:
    """Return the machine on which the hook has seen the floating address.  "": unknown."""
    floating = overview.site.floating
    record = overview.floating
    is_known = floating is not None and record.address == floating.address and has_fresh_records(overview)
    return record.holder if is_known else ""


def explain_remaining_traffic(overview: EntryOverview, machine: str) -> str:
    """Say why customers may still connect to this machine."""
    floating = overview.site.floating
    assert floating is not None
    if floating.is_anycast:
        report = classify_entries(overview).living.get(machine)
        if report is None or report.announces is False:
            return ""
        return append_reason(f"{machine} has not withdrawn {floating.address} yet", report.hook_problem)
    if floating_address_holder(overview) == machine:
        return f"{floating.address} is still on {machine}: it only moves to a healthy entry"
    return _explain_missing_holder(overview)


def explain_unserved_address(overview: EntryOverview, machine: str) -> str:
    """Say why the address does not work, as far as this machine is concerned."""
    floating = overview.site.floating
    assert floating is not None
    address = floating.address
    report = classify_entries(overview).living.get(machine)
    if floating.is_anycast and report is not None and not report.announces:
        return append_reason(f"{machine} does not announce {address} yet", report.hook_problem)
    if not floating.is_anycast and floating_address_holder(overview) != machine:
        return _explain_missing_holder(overview)
    if why := explain_dead_address(overview.site, overview.probes, machine, 0.0):
        return f"{machine} works, but {address} fails: {why}"
    problem = "" if floating.is_anycast else overview.floating.problem
    return f"{address} can't move, because its hook fails: {problem}" if problem else ""


def _explain_missing_holder(overview: EntryOverview) -> str:
    assert overview.site.floating is not None
    if floating_address_holder(overview):
        return ""
    where = overview.floating.wanted or "a healthy entry"
    return append_reason(f"{overview.site.floating.address} is not on {where} yet", overview.floating.problem)
