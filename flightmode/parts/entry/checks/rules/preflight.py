"""The GO/NO-GO checks of the web entry.  Pure.

The lines `cluster` show its findings.  These add what only a flight needs, or needs without a grace period.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from math import ceil
from typing import Final

from flightmode.errors.notify import SiteExpires
from flightmode.health.expiry_checks import describe_expiry, judge_certificate, judge_date
from flightmode.health.finding import Finding, Level, confirm, doubt
from flightmode.health.preflight import FlightCheck, PartReadiness, show_findings
from flightmode.health.reported_facts import ReportedFacts
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.web.entry import DnsProviderTrial, FailoverTrial
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.parts.entry.certificates.rules.findings import are_renewals_working, check_renewal
from flightmode.parts.entry.checks.rules.readiness import describe_invalid_cert, list_readiness_waits
from flightmode.parts.entry.dns.rules.failover_trial import list_results
from flightmode.parts.entry.dns.rules.findings import judge_ttl
from flightmode.parts.entry.state.rules.overview import (
    classify_entries,
    has_fresh_records,
    longest_ttl_s,
    old_ttl_left_s,
)
from flightmode.parts.entry.state.rules.site_facts import SiteFacts

UPLOADS: Final = (
    "Not checked: where do your uploads go? A file on one machine is missing on the others, and "
    "is lost with that machine. Keep uploads in an S3 bucket: docs/how-to/uploads.md."
)
_LOOK: Final = "flightmode entry"
_PAGE: Final = "flightmode explain entry-preflight"


@dataclass(frozen=True, slots=True)
class EntryPreflightFacts:
    """What could be learnt about the web entry."""

    seen: EntryOverview | None
    problem: str = "no node answers"
    """Why `seen` is None, or why no node took the request for a test record."""
    remedy: str = _LOOK
    trial_ids: Collection[str] | None = None
    """The tests that began after this `preflight` did.  None: no test was wanted."""


def build_entry_readiness(facts: EntryPreflightFacts) -> PartReadiness:
    """Return the web entry's share of the checks."""
    return PartReadiness(check_service=lambda flight: run_entry_checks(facts, flight.databases, flight.until_wall_s))


def run_entry_checks(facts: EntryPreflightFacts, nodes: Sequence[str], until_wall_s: float) -> list[FlightCheck]:
    """Return the lines `entry`, `dns` and `https`.  `nodes` are the database nodes."""
    overview = facts.seen
    if overview is None or not has_fresh_records(overview):
        why = facts.problem if overview is None else "no node can read its records from etcd"
        return show_findings(entry=[doubt(f"the web entry can't be checked: {why}", facts.remedy)])
    dns = _check_dns(facts, overview, nodes)
    https = _check_certificates(overview, until_wall_s)
    return show_findings(entry=_check_machines(overview), dns=dns, https=https)


def _check_machines(overview: EntryOverview) -> Iterator[Finding]:
    waits = [wait for wait in list_readiness_waits(overview) if wait.topic != "certificate"]
    reported = set[str]()
    if not waits:
        yield confirm(f"the entries on {', '.join(machine.name for machine in overview.site.machines)} all serve")
    for wait in waits:
        if wait.topic != "wish" and wait.machine not in reported:
            reported.add(wait.machine)
            yield doubt(wait.text, _LOOK, wait.machine or None)


def _check_dns(facts: EntryPreflightFacts, overview: EntryOverview, nodes: Sequence[str]) -> Iterator[Finding]:
    site = overview.site
    if site.floating is not None or site.ttl_s is None:
        return
    trials = {trial.node: trial for trial in overview.trials if trial.id in (facts.trial_ids or ())}
    ttl_s = max([longest_ttl_s(overview), *(trial.ttl_s or 0 for trial in trials.values())])
    what = "entry.dns.ttl_s is" if ttl_s == site.ttl_s else "your provider serves a TTL of"
    if ttl_s != site.ttl_s and ttl_s == ceil(old_ttl_left_s(overview)):
        what = "an earlier, longer TTL lasts another"
    finding = judge_ttl(what, ttl_s)
    yield replace(finding, remedy=finding.remedy and _PAGE)
    if facts.trial_ids is None:
        return
    if not facts.trial_ids:
        yield doubt(f"no test record was written: {facts.problem}", facts.remedy)
        return
    yield from (_check_dns_trial(node, trials.get(node)) for node in nodes)
    yield from map(_check_failover_trial, list_results(overview.dns, trials.values()))


def _check_failover_trial(trial: FailoverTrial) -> Finding:
    if trial.has_passed:
        return confirm(f"{trial.address} was removed from {trial.name}, and added again")
    if not trial.address:
        why = trial.problem or "no steward has begun it"
        return doubt(f"a failover at {trial.name} was not tried: {why}", _LOOK)
    what = "added again to" if trial.was_removed else "removed from"
    why = trial.problem or "the steward has not finished in time"
    return doubt(f"{trial.address} was not {what} {trial.name}: {why}", _PAGE)


def _check_dns_trial(node: str, trial: DnsProviderTrial | None) -> Finding:
    """Judge one node's test.  Any database node may have to change the records."""
    if trial is None:
        text = f"{node} has not answered the request to write a test record"
        return doubt(text, "systemctl status flightmode-steward", node)
    times = ", ".join(
        f"{server} {'never' if took_s is None else f'after {humanize_duration(took_s)}'}"
        for server, took_s in trial.servers
    )
    if trial.problem:
        text = f"the test record of {node} failed: {trial.problem}"
        return doubt(f"{text} ({times})" if times else text, _PAGE)
    has_arrived = bool(times) and all(took_s is not None for _, took_s in trial.servers)
    text = f"the test record of {node} reached {times or 'no name server'}"
    if has_arrived and trial.has_tried_addresses:
        text += ". A test address was added and removed too"
    return confirm(text) if has_arrived else doubt(text, _PAGE)


def _check_certificates(overview: EntryOverview, until_wall_s: float) -> Iterator[Finding]:
    living = classify_entries(overview).living
    if overview.certificate.problem and not overview.site.has_own_certificate:
        yield from check_renewal(SiteFacts(overview))
    first_s = min((report.ends_wall_s or 0.0 for report in living.values()), default=None)
    if first_s is None:
        yield doubt("no entry reports its certificate", _LOOK)
    elif invalid := [text for report in living.values() if (text := describe_invalid_cert(report, overview.wall_s))]:
        yield doubt(f"{invalid[0]} for your site", _LOOK)
    elif are_renewals_working(SiteFacts(overview), first_s):
        yield confirm(
            f"the site's certificate {describe_expiry(first_s - overview.wall_s)}, and is renewed before that"
        )
    else:
        times = ReportedFacts(wall_s=overview.wall_s, until_wall_s=until_wall_s)
        finding = judge_date(SiteExpires, "the site's certificate", first_s, None, times)
        yield replace(finding, remedy=finding.remedy and _PAGE)
    for name, report in living.items():
        if report.peer_ends_wall_s is not None:
            finding = judge_certificate(f"the entry on {name}", report.peer_ends_wall_s, overview.wall_s, until_wall_s)
            if not (finding.level == Level.OK or finding.can_wait):
                yield finding
