"""Checks the site's certificate, and those with which the web entries talk to each other."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from flightmode.model.duration import duration
from flightmode.model.entry import is_covered
from flightmode.parts.entry.rules import shortfalls as lacks
from flightmode.parts.entry.rules.facts import FOLLOWS_S, SiteFacts
from flightmode.parts.entry.rules.overview import knows_records
from flightmode.preflight.clients import quoted
from flightmode.preflight.facts import Facts
from flightmode.preflight.finding import Finding, Level

_DAY_S: Final = 86400.0
_WARN_S: Final = 30 * _DAY_S
_OWN_WARN_S: Final = 21 * _DAY_S
"""Later than the 30 days at which other tools renew a certificate."""
_ALARM_S: Final = 7 * _DAY_S
_RETRY_S: Final = 3600.0
"""How long a renewal may fail or be late.  The authority has short outages."""
_FIRST_S: Final = 600.0
"""How long the first order may fail, because the authority's resolvers must see the records."""


def the_site_has_a_certificate(facts: Facts) -> Iterator[Finding]:
    """Check that the entries serve a valid certificate, and that the next one comes in time."""
    entry = facts.evidence.entry
    if entry is None or entry.was_never_up:
        return
    for machine in entry.machines:
        ends_s = (
            machine.report.ends_wall_s if machine.report and machine.report.fingerprint else None
        )
        if ends_s is not None and ends_s <= entry.seen.wall_s and machine.in_dns is not False:
            ago = duration(entry.since_s(ends_s))
            text = f"the site's certificate on {machine.name} expired {ago} ago"
            yield _hurting(lacks.NoCertificate.found(text, machine.name))
    if entry.seen.site.has_own_certificate:
        yield from _of_own(entry)
    elif knows_records(entry.seen):
        yield from _of_order(entry)
        yield from _of_delivery(entry)


def _of_order(entry: SiteFacts) -> Iterator[Finding]:
    seen, stored = entry.seen, entry.seen.certificate
    why = f": {quoted(stored.problem)}" if stored.problem else ""
    failing_s = entry.since_s(stored.problem_wall_s) if stored.problem else 0.0
    missing = [each for each in seen.site.domains if not is_covered(each, stored.domains)]
    if missing:
        found = lacks.NoCertificate.found(f"{', '.join(missing)}: there is no certificate yet{why}")
        ours, used = seen.site.addresses.keys(), {*missing} - {seen.site.staging_domain}
        found = replace(found, blinds=bool(used))
        is_visited = any(e.name in used and ours & set(e.values) for e in seen.dns.records)
        ends_s = min((each.ends_wall_s or 0.0 for each in entry.reports.values()), default=0.0)
        if not stored.fingerprint and ends_s and all(e.fingerprint for e in entry.reports.values()):
            # The entries still serve the user's own, or one from before etcd was rebuilt.
            yield _by_time(found, ends_s - seen.wall_s)
        else:
            yield _hurting(found) if is_visited and failing_s >= _FIRST_S else found
    if not stored.fingerprint:
        return
    lifetime_s, left_s = stored.ends_wall_s - stored.begins_wall_s, stored.ends_wall_s - seen.wall_s
    late_s = max(seen.wall_s - stored.renew_wall_s, 0.0 if missing else failing_s)
    is_close = left_s < min(_ALARM_S, lifetime_s / 6)
    if is_close or late_s >= min(_RETRY_S, lifetime_s / 24):
        how = f"fails{why}" if stored.problem else "is overdue"
        text = f"the site's certificate {_expires(left_s)}, and its renewal {how}"
        found = lacks.RenewalLate.found(text)
        yield replace(found, level=Level.ALARM) if is_close else found


def _of_delivery(entry: SiteFacts) -> Iterator[Finding]:
    newest = entry.seen.certificate.fingerprint
    if not newest or entry.seen.orders_ago_s < FOLLOWS_S:
        return
    for name, report in entry.reports.items():
        if report.fingerprint != newest:
            yield _old(entry, name, report.ends_wall_s if report.fingerprint else None)


def _of_own(entry: SiteFacts) -> Iterator[Finding]:
    ends = {n: e.ends_wall_s if e.fingerprint else None for n, e in entry.reports.items()}
    newest_s = max((each for each in ends.values() if each is not None), default=None)
    for name, ends_s in ends.items():
        if ends_s is None:
            text = f"the entry on {name} does not have your certificate"
            yield lacks.NoCertificate.found(text, name, _PROVISION)
        elif ends_s != newest_s:
            yield replace(_old(entry, name, ends_s), remedy=_PROVISION)
    if newest_s is not None and (left_s := newest_s - entry.seen.wall_s) < _OWN_WARN_S:
        text = f"your own certificate for the site {_expires(left_s)}"
        yield _by_time(lacks.EntryCertificateEnds.found(text), left_s)


_PROVISION: Final = "flightmode provision"


def _old(entry: SiteFacts, name: str, ends_s: float | None) -> Finding:
    if ends_s is None:
        text = f"the entry on {name} does not have the site's certificate yet"
        return lacks.OldCertificate.found(text, name)
    left_s = ends_s - entry.seen.wall_s
    text = f"the entry on {name} serves an old certificate, which {_expires(left_s)}"
    return lacks.OldCertificate.found(text, name)


def peer_certificates_last(facts: Facts) -> Iterator[Finding]:
    """Warn before an entry can no longer talk to the other entries and to the nodes."""
    entry = facts.evidence.entry
    if entry is None:
        return
    # An entry with an expired one can't report any more, so an old report counts too.
    for report in (each.report for each in entry.seen.entries):
        ends_s = report.peer_ends_wall_s
        if ends_s is not None and (left_s := ends_s - entry.seen.wall_s) < _WARN_S:
            text = (
                f"the certificate with which the entry on {report.machine} talks to the other "
                f"machines {_expires(left_s)}"
            )
            found = lacks.EntryCertificateEnds.found(text, report.machine, "flightmode certs renew")
            yield _by_time(found, left_s)


def _expires(left_s: float) -> str:
    return f"expires in {duration(left_s)}" if left_s > 0 else "has expired"


def _by_time(finding: Finding, left_s: float) -> Finding:
    return replace(finding, level=Level.ALARM) if left_s < _ALARM_S else finding


def _hurting(finding: Finding) -> Finding:
    return replace(finding, level=Level.ALARM, hurts=True)
