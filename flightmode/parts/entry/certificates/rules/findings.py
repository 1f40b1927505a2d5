"""Checks the site's certificate, and those with which the web entries talk to each other."""

import math
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from flightmode.health import entry_finding_codes as lacks
from flightmode.health.client_findings import sanitize_remote_text
from flightmode.health.expiry_checks import describe_expiry, judge_certificate
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding, Level, doubt
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.time_units import DAY_S
from flightmode.model.web.entry import is_covered_by_certificate
from flightmode.parts.entry.state.rules.overview import has_fresh_records
from flightmode.parts.entry.state.rules.site_facts import FOLLOWS_S, SiteFacts, site_facts_of

_OWN_WARN_S: Final = 21 * DAY_S
"""Or a quarter of the lifetime, if that is less: tools such as certbot renew when a third is left."""
_ALARM_S: Final = 7 * DAY_S
_RETRY_S: Final = 3600.0
"""How long a renewal may fail or be late.  The authority has short outages."""
_FIRST_S: Final = 600.0
"""How long the first order may fail, because the authority's resolvers must see the records."""
_PROVISION: Final = "flightmode provision"


def check_site_certificate(facts: HealthFacts) -> Iterator[Finding]:
    """Check that the entries serve a valid certificate, and that the next one comes in time."""
    entry = site_facts_of(facts.evidence)
    if entry is None or entry.was_never_up:
        return
    for machine in entry.machines:
        ends_s = machine.report.ends_wall_s if machine.report and machine.report.fingerprint else None
        if ends_s is not None and ends_s <= entry.seen.wall_s and machine.in_dns is not False:
            ago = humanize_duration(entry.seconds_since(ends_s))
            text = f"the site's certificate on {machine.name} expired {ago} ago"
            yield _escalate_to_outage(lacks.NoCertificate.build_finding(text, machine.name))
    if entry.seen.site.has_own_certificate:
        yield from _check_own_certificate(entry)
    elif has_fresh_records(entry.seen):
        yield from (finding for finding in check_renewal(entry) if finding.is_concern)
        yield from _check_newest_is_served(entry)


def check_renewal(entry: SiteFacts) -> Iterator[Finding]:
    """Judge the authority's certificate.  A failure that may still heal only stops a flight."""
    overview = entry.seen
    stored = entry.seen.certificate
    why = f": {sanitize_remote_text(stored.problem)}" if stored.problem else ""
    failing_s = entry.seconds_since(stored.problem_wall_s) if stored.problem else 0.0
    missing = [domain for domain in overview.site.domains if not is_covered_by_certificate(domain, stored.domains)]
    if missing:
        finding = lacks.NoCertificate.build_finding(f"{', '.join(missing)}: there is no certificate yet{why}")
        ours = overview.site.machine_by_address.keys()
        used = {*missing} - {overview.site.staging_domain}
        finding = replace(finding, blinds=bool(used))
        is_visited = any(records.name in used and ours & set(records.values) for records in overview.dns.records)
        ends_s = min((report.ends_wall_s or 0.0 for report in entry.reports.values()), default=0.0)
        if not stored.fingerprint and ends_s and all(report.fingerprint for report in entry.reports.values()):
            # The entries still serve the user's own, or one from before etcd was rebuilt.
            yield _add_expiry(finding, ends_s, entry)
        else:
            yield _escalate_to_outage(finding) if is_visited and failing_s >= _FIRST_S else finding
    if not stored.fingerprint:
        return
    lifetime_s = stored.ends_wall_s - stored.begins_wall_s
    left_s = stored.ends_wall_s - overview.wall_s
    late_s = max(overview.wall_s - stored.renew_wall_s, 0.0 if missing else failing_s)
    is_close = _is_close_to_expiry(left_s, lifetime_s)
    if is_close or late_s >= min(_RETRY_S, lifetime_s / 24):
        how = f"fails{why}" if stored.problem else "is overdue"
        text = f"the site's certificate {describe_expiry(left_s)}, and its renewal {how}"
        finding = replace(lacks.RenewalLate.build_finding(text), hurts_at_wall_s=stored.ends_wall_s)
        yield replace(finding, level=Level.ALARM) if is_close else finding
    elif stored.problem and not missing:
        yield doubt(f"the site's certificate is not renewed{why}", "flightmode entry")


def are_renewals_working(entry: SiteFacts, served_ends_wall_s: float) -> bool:
    """Whether the last order has succeeded, the next is not late, and the entries take what is ordered.

    `served_ends_wall_s` is the earliest end among the certificates that they serve.
    """
    overview = entry.seen
    if overview.site.has_own_certificate or not overview.certificate.fingerprint or any(check_renewal(entry)):
        return False
    return served_ends_wall_s >= overview.certificate.ends_wall_s or overview.orders_ago_s < FOLLOWS_S


def _check_newest_is_served(entry: SiteFacts) -> Iterator[Finding]:
    newest = entry.seen.certificate.fingerprint
    if not newest or entry.seen.orders_ago_s < FOLLOWS_S:
        return
    for name, report in entry.reports.items():
        if report.fingerprint != newest:
            yield _old_certificate_finding(entry, name, report.ends_wall_s if report.fingerprint else None)


def _check_own_certificate(entry: SiteFacts) -> Iterator[Finding]:
    ends = {name: report.ends_wall_s if report.fingerprint else None for name, report in entry.reports.items()}
    newest_s = max((end_s for end_s in ends.values() if end_s is not None), default=None)
    for name, ends_s in ends.items():
        if ends_s is None:
            text = f"the entry on {name} does not have your certificate"
            yield lacks.NoCertificate.build_finding(text, name, _PROVISION)
        elif ends_s != newest_s:
            yield replace(_old_certificate_finding(entry, name, ends_s), remedy=_PROVISION)
    if newest_s is None:
        return
    begins = (report.begins_wall_s for report in entry.reports.values() if report.ends_wall_s == newest_s)
    lifetime_s = newest_s - max(begins_s or 0.0 for begins_s in begins)
    left_s = newest_s - entry.seen.wall_s
    if left_s < min(_OWN_WARN_S, lifetime_s / 4):
        text = f"your own certificate for the site {describe_expiry(left_s)}"
        yield _add_expiry(lacks.EntryCertificateEnds.build_finding(text), newest_s, entry, lifetime_s)


def _old_certificate_finding(entry: SiteFacts, name: str, ends_s: float | None) -> Finding:
    if ends_s is None:
        text = f"the entry on {name} does not have the site's certificate yet"
        return lacks.OldCertificate.build_finding(text, name)
    left_s = ends_s - entry.seen.wall_s
    text = f"the entry on {name} serves an old certificate, which {describe_expiry(left_s)}"
    return replace(lacks.OldCertificate.build_finding(text, name), hurts_at_wall_s=ends_s)


def check_peer_cert_expiry(facts: HealthFacts) -> Iterator[Finding]:
    """Warn before an entry can no longer talk to the other entries and to the nodes."""
    entry = site_facts_of(facts.evidence)
    if entry is None:
        return
    # An entry with an expired one can't report any more, so an old report counts too.
    for report in (latest.report for latest in entry.seen.entries):
        ends_s = report.peer_ends_wall_s
        owner = f"the entry on {report.machine} for the other machines"
        if ends_s is not None and (finding := judge_certificate(owner, ends_s, entry.seen.wall_s)).is_concern:
            yield _add_expiry(
                replace(finding, code=lacks.EntryCertificateEnds.code, node=report.machine), ends_s, entry
            )


def _is_close_to_expiry(left_s: float, lifetime_s: float) -> bool:
    return left_s < min(_ALARM_S, lifetime_s / 6)


def _add_expiry(finding: Finding, ends_s: float, entry: SiteFacts, lifetime_s: float = math.inf) -> Finding:
    level = Level.ALARM if _is_close_to_expiry(ends_s - entry.seen.wall_s, lifetime_s) else finding.level
    return replace(finding, level=level, hurts_at_wall_s=ends_s)


def _escalate_to_outage(finding: Finding) -> Finding:
    return replace(finding, level=Level.ALARM, hurts=True)
