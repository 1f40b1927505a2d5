"""Checks the web entries and their applications: do they serve, and is there one to spare?"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from flightmode.health import entry_finding_codes as lacks
from flightmode.health.client_findings import FAILS_S, sanitize_remote_text
from flightmode.health.customer_impact import has_no_primary, is_rolling_out
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding, Level
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.web.entry import PLANNED_S, EntryReport, dns_record_type
from flightmode.parts.entry.dns.rules.findings import LONGEST_TTL_S
from flightmode.parts.entry.haproxy.rules.stats import NOT_CHECKED_YET
from flightmode.parts.entry.state.rules.overview import (
    REPORT_FRESH_S,
    cache_time_left_s,
    has_fresh_records,
    longest_ttl_s,
)
from flightmode.parts.entry.state.rules.site_facts import FOLLOWS_S, EntryMachineFacts, SiteFacts, site_facts_of
from flightmode.shell_template import sh

_DEPLOY: Final = "flightmode deploy"
_PROVISION: Final = "flightmode provision"
_SHARE: Final = 0.25
"""The share of a minute's requests.  One broken page stays below it, also with a failover."""
_ENOUGH: Final = 10
"""Fewer failures in a minute may be one visitor's on a quiet site."""
_LASTS_S: Final = 20.0
"""A failover, a deploy or a scanner's burst is over sooner."""


def check_every_entry_serves(facts: HealthFacts) -> Iterator[Finding]:
    """Check the site as a whole, and then each machine.  A machine gets one finding."""
    entry = site_facts_of(facts.evidence)
    if entry is None:
        return
    is_empty = _has_no_release(facts)
    if is_empty and (entry.was_never_up or _is_new_and_unvisited(facts, entry)):
        yield lacks.SiteNotUp.build_finding("nothing is deployed yet", remedy=_DEPLOY)
    elif entry.was_never_up and _has_no_app(entry) and not facts.evidence.expected.app_machines:
        site = entry.seen.site
        why = _describe_app_failure(entry, entry.machines[0])
        text = f"your site waits for your application to answer {site.health_path} on port {site.port}"
        yield lacks.SiteNotUp.build_finding(text + (why and f". The last try{why}"))
    elif entry.was_never_up:
        yield lacks.SiteNotUp.build_finding(f"your site has not been up yet: {_describe_site_failure(entry)}")
    elif not entry.in_maintenance and (failure := _check_whole_site(entry)) is not None:
        # It stays an alarm, because customers may already come to these machines.
        text = "your site is down: no machine has a release"
        yield replace(failure, what=text, remedy=_DEPLOY) if is_empty and _has_no_app(entry) else failure
    else:
        findings = (_check_machine(facts, entry, machine) for machine in entry.machines)
        yield from (finding for finding in findings if finding is not None)


def _has_no_release(facts: HealthFacts) -> bool:
    """Whether each machine of [app] reports that it has none."""
    reports = facts.evidence.fresh_proxy_reports()
    machines = facts.evidence.expected.app_machines
    empty = {
        name for name, report in reports if report.app is not None and not report.app.release and not report.app.problem
    }
    return bool(machines) and empty.issuperset(machines)


def _is_new_and_unvisited(facts: HealthFacts, entry: SiteFacts) -> bool:
    """With one's own certificate and DNS, no record says whether the site was ever up.  So requests decide."""
    site = entry.seen.site
    is_unvisited = all(machine.report is not None and not machine.report.requests for machine in entry.machines)
    has_no_record = site.has_own_certificate and site.ttl_s is None
    # Only a machine's own entry knows.  A new HAProxy tells the others that its application is up.
    has_app = any(machine.app_is_up for machine in entry.machines)
    return has_no_record and is_rolling_out(facts) and not has_app and is_unvisited


def _check_whole_site(entry: SiteFacts) -> Finding | None:
    health = entry.health_by_address.values()
    if any(address.works for address in health):
        return None
    fails = all(address.is_down(0.0) for address in health) if entry.is_probed else _has_only_failed_apps(entry)
    if not fails:
        return None
    spare = next((machine.name for machine in entry.machines if machine.drain is not None and machine.app_is_up), None)
    remedy = sh(t"flightmode undrain {spare}") if spare and _has_no_app(entry) else None
    finding = lacks.SiteFails.build_finding(f"your site is down: {_describe_site_failure(entry)}", remedy=remedy)
    if entry.is_probed and not all(address.is_down(FAILS_S) for address in health):
        text = f"your site has just stopped answering, perhaps for a restart: {_describe_site_failure(entry)}"
        return replace(finding, level=Level.WARNING, what=text, hurts=False, blinds=True)
    return finding


def _has_no_app(entry: SiteFacts) -> bool:
    apps = [app for report in entry.reports.values() for app in report.apps]
    return bool(apps) and not any(app.is_up and not app.is_drained for app in apps)


def _has_only_failed_apps(entry: SiteFacts) -> bool:
    reasons = (app.evidence for report in entry.reports.values() for app in report.apps if not app.is_drained)
    return _has_no_app(entry) and NOT_CHECKED_YET not in reasons


def _describe_site_failure(entry: SiteFacts) -> str:
    """Say why no entry serves."""
    site = entry.seen.site
    if _has_no_app(entry):
        why = next(filter(None, (_describe_app_failure(entry, machine) for machine in entry.machines)), "")
        which = "every undrained machine" if entry.seen.wishes.drains else "every machine"
        return f"the application on port {site.port} fails {site.health_path} on {which}{why}"
    failing = next((health for health in entry.health_by_address.values() if health.nodes_seeing_failure()), None)
    if failing is None:
        return "no node has probed its entries yet"
    return f"no entry answers the nodes ({failing.address}: {sanitize_remote_text(failing.failure_description)})"


def _check_machine(facts: HealthFacts, entry: SiteFacts, machine: EntryMachineFacts) -> Finding | None:
    if machine.dead_addresses():
        return _dead_machine_finding(facts, entry, machine)
    if machine.is_planned:
        return None
    if machine.report is None:
        return _silent_entry_finding(facts, entry, machine)
    if machine.app_is_up is False and not entry.in_maintenance:
        text = f"the application on {machine.name} is down{_describe_app_failure(entry, machine)}"
        return _escalate_without_spare(entry, lacks.AppDown.build_finding(text, machine.name))
    for app in machine.report.apps:
        other = next((listed for listed in entry.machines if listed.name == app.machine), None)
        if not app.is_up and other and other.report and other.app_is_up and not other.is_planned:
            text = f"the entry on {machine.name} can't reach the application on {other.name}"
            return lacks.AppDown.build_finding(text + _reason_suffix(app.evidence), machine.name)
    return None


def _dead_machine_finding(facts: HealthFacts, entry: SiteFacts, machine: EntryMachineFacts) -> Finding | None:
    """Judge a machine with a dead address, by whether customers are still sent there."""
    name = machine.name
    is_managed = entry.seen.site.ttl_s is not None
    published = [health for health in machine.dead_addresses() if entry.is_in_dns(health.address) is not False]
    dead = (published or machine.dead_addresses())[0]
    text = f"the entry on {name} is down ({dead.address}: {sanitize_remote_text(dead.failure_description)})"
    if entry.in_maintenance:
        # During maintenance the health path fails whenever the application is stopped.
        is_expected = machine.is_planned or machine.report is not None
        return None if is_expected else lacks.EntryDown.build_finding(text, name)
    if entry.seen.site.floating is not None:
        # Customers don't use this address.  `floating/rules/findings.py` judges theirs.
        return None if machine.is_planned else _escalate_without_spare(entry, lacks.EntryDown.build_finding(text, name))
    if not published:
        return _removed_machine_finding(entry, machine, f"{text}, and that address is out of DNS")
    if is_managed:
        is_known = entry.is_in_dns(dead.address)
        text += f", and that address {'is still' if is_known else 'may still be'} in DNS"
        return lacks.DeadAddress.build_finding(text + _reason_suffix(entry.seen.dns.problem), name)
    if machine.is_planned:
        return None
    if machine.last is None and is_rolling_out(facts):
        finding = lacks.EntryDown.build_finding(f"{text}: it may not be installed yet", name, _PROVISION)
        return replace(finding, blinds=True)
    return lacks.DeadAddress.build_finding(f"{text}, and no DNS provider is set up to remove it", name)


def _removed_machine_finding(entry: SiteFacts, machine: EntryMachineFacts, text: str) -> Finding | None:
    """Judge a dead machine that has left DNS.  The end of a short TTL needs nobody's help."""
    left_s = max(cache_time_left_s(entry.seen, health.address) for health in machine.dead_addresses())
    if left_s > 0:
        text += f". Clients may remember it for another {humanize_duration(left_s)}"
    elif machine.is_planned:
        return None
    if left_s > 0 and longest_ttl_s(entry.seen) > LONGEST_TTL_S:
        return lacks.DeadAddress.build_finding(text, machine.name)
    return _escalate_without_spare(entry, replace(lacks.EntryDown.build_finding(text, machine.name), blinds=left_s > 0))


def _silent_entry_finding(facts: HealthFacts, entry: SiteFacts, machine: EntryMachineFacts) -> Finding:
    name = machine.name
    last = machine.last
    remedy = None
    if last is not None and last.ago_s <= REPORT_FRESH_S:
        text = f"HAProxy on {name} does not answer{_reason_suffix(last.report.problem)}"
        remedy = lacks.EntryDown.hint
    elif last is not None:
        text = f"the entry on {name} has been silent for {humanize_duration(last.ago_s)}"
    elif entry.seen.listened_s < FOLLOWS_S:
        text = f"{facts.node} has just started, and has not heard from the entry on {name} yet"
        remedy = "flightmode status"
    else:
        text = f"the entry on {name} has not reported"
    if machine.works:
        text += ". It serves customers, but may not follow a drain or get a new certificate"
    finding = replace(lacks.EntrySilent.build_finding(text, name, remedy), blinds=machine.in_dns is not False)
    return _escalate_without_spare(entry, finding) if machine.app_is_up is False else finding


def _escalate_without_spare(entry: SiteFacts, finding: Finding) -> Finding:
    """Make the finding an alarm if the next failure would take the site down."""
    if entry.has_spare or entry.in_maintenance:
        return finding
    text = f"{finding.what}. Your site now depends on one machine"
    return replace(finding, level=Level.ALARM, what=text)


def _describe_app_failure(entry: SiteFacts, machine: EntryMachineFacts) -> str:
    reports = entry.reports.values() if machine.report is None else (machine.report,)
    apps = (app for report in reports for app in report.apps if app.machine == machine.name)
    return _reason_suffix(next((app.evidence for app in apps if not app.is_up), ""))


def _reason_suffix(reason: str) -> str:
    return f": {sanitize_remote_text(reason)}" if reason else ""


def check_error_rate(facts: HealthFacts) -> Iterator[Finding]:
    """Check HAProxy's counts of server errors, unless another finding explains them all."""
    entry = site_facts_of(facts.evidence)
    if entry is None or has_no_primary(facts) or entry.in_maintenance:
        return
    if entry.was_never_up or _has_no_app(entry):
        return
    for name, report in entry.reports.items():
        if _has_high_error_rate(report):
            text = f"{report.failed} of the last {report.requests} requests at the entry on {name} got a server error"
            yield lacks.RequestsFail.build_finding(text, name)


def _has_high_error_rate(report: EntryReport) -> bool:
    return report.failing_s >= _LASTS_S and report.failed >= max(_ENOUGH, _SHARE * report.requests)


def check_second_entry(facts: HealthFacts) -> Iterator[Finding]:
    """Check that flightmode.toml lists a machine to fail over to."""
    entry = site_facts_of(facts.evidence)
    if entry is None:
        return
    site = entry.seen.site
    with_ipv4 = [name for address, name in site.machine_by_address.items() if dns_record_type(address) == "A"]
    if len(entry.machines) == 1:
        text = f"only {entry.machines[0].name} has a web entry: if it fails, your site is down"
        yield lacks.SingleEntry.build_finding(text)
    elif len(with_ipv4) == 1 and site.floating is None:
        text = f"only {with_ipv4[0]} has an IPv4 address: if it fails, many customers get no page"
        yield lacks.SingleEntry.build_finding(text)


def check_drains_and_maintenance(facts: HealthFacts) -> Iterator[Finding]:
    """Report the maintenance and each drain.  A maintenance that lasts too long is an outage."""
    entry = site_facts_of(facts.evidence)
    if entry is None:
        return
    for_s = entry.maintenance_s
    request = entry.seen.wishes.maintenance
    if for_s is not None:
        text = f"maintenance has been on for {humanize_duration(for_s)}{_author_suffix(request.by if request else '')}"
        finding = lacks.InMaintenance.build_finding(f"{text}: customers get the maintenance page")
        yield finding if for_s < PLANNED_S else replace(finding, level=Level.ALARM, hurts=True)
    for name, drain in ((machine.name, machine.drain) for machine in entry.machines):
        if drain is not None:
            text = f"{name} has been drained for {humanize_duration(entry.seconds_since(drain.wall_s))}"
            remedy = sh(t"flightmode undrain {name}")
            text += _author_suffix(drain.by)
            if drain.is_behind and name in facts.evidence.expected.app_machines:
                text += ": it has missed a deploy, and gets the current release by itself when it is back"
                remedy = "flightmode explain FM867"
            elif drain.is_behind:
                text += ": it has missed a deploy, and needs the current release when it is back"
                remedy = "flightmode provision"
            yield _escalate_without_spare(entry, lacks.Drained.build_finding(text, name, remedy))


def _author_suffix(who: str) -> str:
    return f" (by {sanitize_remote_text(who)})" if who else ""


def check_orders_followed(facts: HealthFacts) -> Iterator[Finding]:
    """Check that each entry has its settings, the drains and the maintenance in force."""
    entry = site_facts_of(facts.evidence)
    if entry is None:
        return
    overview = entry.seen
    is_due = has_fresh_records(overview) and overview.orders_ago_s >= FOLLOWS_S
    for machine in entry.machines:
        name = machine.name
        report = machine.report
        # HAProxy keeps showing the page if its controller has died during the maintenance.
        shows_page = machine.last is not None and machine.last.report.in_maintenance
        is_visited = machine.works and machine.in_dns is not False
        if is_due and shows_page and is_visited and not entry.in_maintenance:
            text = f"maintenance is off, but the entry on {name} last reported that it shows the page"
            yield replace(lacks.OrdersIgnored.build_finding(text, name), level=Level.ALARM, hurts=True)
        elif report is not None and report.problem:
            text = f"the entry on {name} has a problem: {sanitize_remote_text(report.problem)}"
            yield lacks.OrdersIgnored.build_finding(text, name)
        elif report is not None and is_due and report.obeys < overview.wishes_revision:
            text = f"the entry on {name} does not follow the latest drains and maintenance"
            yield lacks.OrdersIgnored.build_finding(text, name)
