"""Checks the web entries and their applications: do they serve, and is there one to spare?"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from flightmode.errors import typed
from flightmode.model.duration import duration
from flightmode.model.entry import EntryReport, kind_of
from flightmode.parts.entry.rules import shortfalls as lacks
from flightmode.parts.entry.rules.dns_findings import LONGEST_TTL_S
from flightmode.parts.entry.rules.facts import FOLLOWS_S, PLANNED_S, Machine, SiteFacts
from flightmode.parts.entry.rules.overview import (
    REPORT_FRESH_S,
    cached_s,
    knows_records,
    longest_ttl_s,
)
from flightmode.preflight.clients import FAILS_S, quoted
from flightmode.preflight.customers import is_down, is_rolling_out
from flightmode.preflight.facts import Facts
from flightmode.preflight.finding import Finding, Level

_SHARE: Final = 0.25
"""The share of a minute's requests.  One broken page stays below it, also with a failover."""
_ENOUGH: Final = 10
"""Fewer failures in a minute may be one visitor's on a quiet site."""
_LASTS_S: Final = 20.0
"""A failover, a deploy or a scanner's burst is over sooner."""


def every_entry_serves(facts: Facts) -> Iterator[Finding]:
    """Check the site as a whole, and then each machine.  A machine gets one finding."""
    entry = facts.evidence.entry
    if entry is None:
        return
    if entry.was_never_up:
        yield lacks.SiteNotUp.found(f"your site has not been up yet: {_failure(entry)}")
    elif not entry.in_maintenance and (failure := _of_site(entry)) is not None:
        yield failure
    else:
        found = (_of_machine(facts, entry, each) for each in entry.machines)
        yield from (each for each in found if each is not None)


def _of_site(entry: SiteFacts) -> Finding | None:
    health = entry.health.values()
    if any(each.works for each in health):
        return None
    fails = all(each.is_down(0.0) for each in health) if entry.is_probed else _has_no_app(entry)
    if not fails:
        return None
    spare = next((e.name for e in entry.machines if e.drain is not None and e.app_is_up), None)
    remedy = f"flightmode undrain {typed(spare)}" if spare and _has_no_app(entry) else None
    found = lacks.SiteFails.found(f"your site is down: {_failure(entry)}", remedy=remedy)
    if entry.is_probed and not all(each.is_down(FAILS_S) for each in health):
        text = f"your site has just stopped answering, perhaps for a restart: {_failure(entry)}"
        return replace(found, level=Level.WARNING, what=text, hurts=False, blinds=True)
    return found


def _has_no_app(entry: SiteFacts) -> bool:
    apps = [app for each in entry.reports.values() for app in each.apps]
    return bool(apps) and not any(each.is_up and not each.is_drained for each in apps)


def _failure(entry: SiteFacts) -> str:
    """Say why no entry serves."""
    site = entry.seen.site
    if _has_no_app(entry):
        why = next(filter(None, (_app_evidence(entry, each) for each in entry.machines)), "")
        which = "every undrained machine" if entry.seen.wishes.drains else "every machine"
        return f"the application on port {site.port} fails {site.health_path} on {which}{why}"
    failing = next((each for each in entry.health.values() if each.failing()), None)
    if failing is None:
        return "no node has probed its entries yet"
    return f"no entry answers the nodes ({failing.address}: {quoted(failing.evidence)})"


def _of_machine(facts: Facts, entry: SiteFacts, machine: Machine) -> Finding | None:
    if machine.dead():
        return _of_dead(facts, entry, machine)
    if machine.is_planned:
        return None
    if machine.report is None:
        return _of_silent(facts, entry, machine)
    if machine.app_is_up is False and not entry.in_maintenance:
        text = f"the application on {machine.name} is down{_app_evidence(entry, machine)}"
        return _by_spare(entry, lacks.AppDown.found(text, machine.name))
    for app in machine.report.apps:
        other = next((each for each in entry.machines if each.name == app.machine), None)
        if not app.is_up and other and other.report and other.app_is_up and not other.is_planned:
            text = f"the entry on {machine.name} can't reach the application on {other.name}"
            return lacks.AppDown.found(text + _because(app.evidence), machine.name)
    return None


def _of_dead(facts: Facts, entry: SiteFacts, machine: Machine) -> Finding | None:
    """Judge a machine with a dead address, by whether customers are still sent there."""
    name, is_managed = machine.name, entry.seen.site.ttl_s is not None
    published = [each for each in machine.dead() if entry.in_dns(each.address) is not False]
    dead = (published or machine.dead())[0]
    text = f"the entry on {name} is down ({dead.address}: {quoted(dead.evidence)})"
    if entry.in_maintenance:
        # During maintenance the health path fails whenever the application is stopped.
        is_expected = machine.is_planned or machine.report is not None
        return None if is_expected else lacks.EntryDown.found(text, name)
    if entry.seen.site.floating is not None:
        # Customers don't use this address.  `entry_floating.py` judges theirs.
        return None if machine.is_planned else _by_spare(entry, lacks.EntryDown.found(text, name))
    if not published:
        return _of_removed(entry, machine, f"{text}, and that address is out of DNS")
    if is_managed:
        is_known = entry.in_dns(dead.address)
        text += f", and that address {'is still' if is_known else 'may still be'} in DNS"
        return lacks.DeadAddress.found(text + _because(entry.seen.dns.problem), name)
    if machine.is_planned:
        return None
    if machine.last is None and is_rolling_out(facts):
        found = lacks.EntryDown.found(f"{text}: it may not be installed yet", name, _PROVISION)
        return replace(found, blinds=True)
    return lacks.DeadAddress.found(f"{text}, and no DNS provider is set up to remove it", name)


def _of_removed(entry: SiteFacts, machine: Machine, text: str) -> Finding | None:
    """Judge a dead machine that has left DNS.  The end of a short TTL needs nobody's help."""
    left_s = max(cached_s(entry.seen, each.address) for each in machine.dead())
    if left_s > 0:
        text += f". Clients may remember it for another {duration(left_s)}"
    elif machine.is_planned:
        return None
    if left_s > 0 and longest_ttl_s(entry.seen) > LONGEST_TTL_S:
        return lacks.DeadAddress.found(text, machine.name)
    return _by_spare(entry, replace(lacks.EntryDown.found(text, machine.name), blinds=left_s > 0))


_PROVISION: Final = "flightmode provision"


def _of_silent(facts: Facts, entry: SiteFacts, machine: Machine) -> Finding:
    name, last, remedy = machine.name, machine.last, None
    if last is not None and last.ago_s <= REPORT_FRESH_S:
        text = f"HAProxy on {name} does not answer{_because(last.report.problem)}"
        remedy = lacks.EntryDown.hint
    elif last is not None:
        text = f"the entry on {name} has been silent for {duration(last.ago_s)}"
    elif entry.seen.listened_s < FOLLOWS_S:
        text = f"{facts.node} has just started, and has not heard from the entry on {name} yet"
        remedy = "flightmode status"
    else:
        text = f"the entry on {name} has not reported"
    if machine.works:
        text += ". It serves customers, but may not follow a drain or get a new certificate"
    found = replace(lacks.EntrySilent.found(text, name, remedy), blinds=machine.in_dns is not False)
    return _by_spare(entry, found) if machine.app_is_up is False else found


def _by_spare(entry: SiteFacts, finding: Finding) -> Finding:
    """Make the finding an alarm if the next failure would take the site down."""
    if entry.has_spare or entry.in_maintenance:
        return finding
    text = f"{finding.what}. Your site now depends on one machine"
    return replace(finding, level=Level.ALARM, what=text)


def _app_evidence(entry: SiteFacts, machine: Machine) -> str:
    reports = entry.reports.values() if machine.report is None else (machine.report,)
    apps = (app for each in reports for app in each.apps if app.machine == machine.name)
    return _because(next((each.evidence for each in apps if not each.is_up), ""))


def _because(reason: str) -> str:
    return f": {quoted(reason)}" if reason else ""


def requests_succeed(facts: Facts) -> Iterator[Finding]:
    """Check HAProxy's counts of server errors, unless another finding explains them all."""
    entry = facts.evidence.entry
    if entry is None or is_down(facts) or entry.in_maintenance:
        return
    if entry.was_never_up or _has_no_app(entry):
        return
    for name, report in entry.reports.items():
        if _fails(report):
            text = (
                f"{report.failed} of the last {report.requests} requests at the entry on {name} "
                "got a server error"
            )
            yield lacks.RequestsFail.found(text, name)


def _fails(report: EntryReport) -> bool:
    return report.failing_s >= _LASTS_S and report.failed >= max(_ENOUGH, _SHARE * report.requests)


def there_is_a_second_entry(facts: Facts) -> Iterator[Finding]:
    """Check that flightmode.toml lists a machine to fail over to."""
    entry = facts.evidence.entry
    if entry is None:
        return
    site = entry.seen.site
    with_ipv4 = [name for address, name in site.addresses.items() if kind_of(address) == "A"]
    if len(entry.machines) == 1:
        text = f"only {entry.machines[0].name} has a web entry: if it fails, your site is down"
        yield lacks.SingleEntry.found(text)
    elif len(with_ipv4) == 1 and site.floating is None:
        text = f"only {with_ipv4[0]} has an IPv4 address: if it fails, many customers get no page"
        yield lacks.SingleEntry.found(text)


def nothing_is_left_on(facts: Facts) -> Iterator[Finding]:
    """Report the maintenance and each drain.  A maintenance that lasts too long is an outage."""
    entry = facts.evidence.entry
    if entry is None:
        return
    for_s, wish = entry.maintenance_s, entry.seen.wishes.maintenance
    if for_s is not None:
        text = f"maintenance has been on for {duration(for_s)}{_by(wish.by if wish else '')}"
        found = lacks.InMaintenance.found(f"{text}: customers get the maintenance page")
        yield found if for_s < PLANNED_S else replace(found, level=Level.ALARM, hurts=True)
    for name, drain in ((each.name, each.drain) for each in entry.machines):
        if drain is not None:
            text = f"{name} has been drained for {duration(entry.since_s(drain.wall_s))}"
            remedy = f"flightmode undrain {typed(name)}"
            text += _by(drain.by)
            if drain.is_behind:
                text += ": it has missed a deploy, and needs the current release when it is back"
                remedy = "flightmode provision"
            yield _by_spare(entry, lacks.Drained.found(text, name, remedy))


def _by(who: str) -> str:
    return f" (by {quoted(who)})" if who else ""


def orders_are_followed(facts: Facts) -> Iterator[Finding]:
    """Check that each entry has its settings, the drains and the maintenance in force."""
    entry = facts.evidence.entry
    if entry is None:
        return
    seen = entry.seen
    is_due = knows_records(seen) and seen.orders_ago_s >= FOLLOWS_S
    for machine in entry.machines:
        name, report = machine.name, machine.report
        # HAProxy keeps showing the page if its controller has died during the maintenance.
        shows_page = machine.last is not None and machine.last.report.in_maintenance
        is_visited = machine.works and machine.in_dns is not False
        if is_due and shows_page and is_visited and not entry.in_maintenance:
            text = (
                f"maintenance is off, but the entry on {name} last reported that it shows the page"
            )
            yield replace(lacks.OrdersIgnored.found(text, name), level=Level.ALARM, hurts=True)
        elif report is not None and report.problem:
            text = f"the entry on {name} has a problem: {quoted(report.problem)}"
            yield lacks.OrdersIgnored.found(text, name)
        elif report is not None and is_due and report.obeys < seen.wishes_revision:
            text = f"the entry on {name} does not follow the latest drains and maintenance"
            yield lacks.OrdersIgnored.found(text, name)
