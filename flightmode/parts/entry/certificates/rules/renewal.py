"""Decides when the site's certificate is ordered, within the limits of Let's Encrypt.

`wall_s` is the time by the authority's clock, except in `published_addresses`.  So a node with a wrong clock
orders neither early nor late.
"""

from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Final

from flightmode.model.text.time_units import DAY_S, HOUR_S
from flightmode.model.web.entry import (
    AcmeAttempts,
    CertificateIssuance,
    CertificateSubject,
    ChallengeRecord,
    DnsDutyState,
    EntrySite,
    OpenOrder,
    SiteCertificate,
    is_covered_by_certificate,
    is_wildcard,
)

WEEK_S: Final = 7 * DAY_S
CERTIFICATES_A_WEEK: Final = 5
"""Let's Encrypt's limit for one set of names.  The last one is kept for a site that has none."""
FAILURES_AN_HOUR: Final = 4
"""Let's Encrypt allows five failed validations."""
_PAUSES_S: Final = (60.0, 240.0, 900.0, *(HOUR_S,) * 24, 6 * HOUR_S)
"""After each attempt in a row.  Let's Encrypt locks an account that fails hourly for weeks."""
_SHORT_LIFE_S: Final = 6 * DAY_S
"""An authority with a shorter lifetime, as many private ones have, can't have a weekly limit."""
_ORDER_LASTS_S: Final = 2 * DAY_S


@dataclass(frozen=True, slots=True)
class IssuedCertificate:
    """A new certificate that has passed `pki/validate_site_certificate.py`."""

    fingerprint: str
    begins_wall_s: float
    ends_wall_s: float


@dataclass(frozen=True, slots=True)
class RenewalBackoff:
    """No attempt may begin yet."""

    until_wall_s: float
    problem: str
    """What the record should say meanwhile."""


# ------------------------------------------------------------------------- when to order


def build_subject(directory: str, domains: tuple[str, ...]) -> CertificateSubject:
    """Return what to order.  The order of the domains does not matter.

    Let's Encrypt refuses an order with a name that one of its wildcards covers.
    """
    wildcards = {domain for domain in domains if is_wildcard(domain)}
    others = {domain for domain in domains if not is_covered_by_certificate(domain, wildcards)}
    return CertificateSubject(directory, tuple(sorted(wildcards | others)))


def needs_dns_challenge(subject: CertificateSubject) -> bool:
    """Whether TXT records prove the domains (DNS-01), and not the entries (HTTP-01)."""
    return any(map(is_wildcard, subject.domains))


def matches_subject(record: SiteCertificate, subject: CertificateSubject) -> bool:
    """Whether there is a certificate for these domains from this authority, of any age."""
    return bool(record.pem) and CertificateSubject(record.directory, record.domains) == subject


def has_valid_certificate(record: SiteCertificate, subject: CertificateSubject, wall_s: float) -> bool:
    """Whether the wanted certificate is there, and has not expired."""
    return matches_subject(record, subject) and wall_s < record.ends_wall_s


def is_renewal_due(record: SiteCertificate, subject: CertificateSubject, wall_s: float) -> bool:
    """Whether the site needs a new certificate."""
    return not matches_subject(record, subject) or wall_s >= record.renew_wall_s


def find_backoff(record: SiteCertificate, subject: CertificateSubject, wall_s: float) -> RenewalBackoff | None:
    """Return why no attempt may begin now, or None if one may."""
    if not is_renewal_due(record, subject, wall_s):
        return RenewalBackoff(record.renew_wall_s, "")
    attempts = _attempts_for_subject(record, subject, wall_s)
    next_wall_s = attempts.next_wall_s
    if len(attempts.recent_wall_s) >= FAILURES_AN_HOUR:
        next_wall_s = max(next_wall_s, attempts.recent_wall_s[-FAILURES_AN_HOUR] + HOUR_S)
    if wall_s < next_wall_s:
        return RenewalBackoff(next_wall_s, record.problem)
    counted = (issuance.counts_until_wall_s for issuance in record.issuances if issuance.subject == subject)
    ends = sorted(until_wall_s for until_wall_s in counted if until_wall_s > wall_s)
    is_working = has_valid_certificate(record, subject, wall_s)
    most = CERTIFICATES_A_WEEK - 1 if is_working else CERTIFICATES_A_WEEK
    if attempts.order is not None or len(ends) < most:
        return None
    until = min(ends[-most], record.ends_wall_s) if is_working else ends[-most]
    return RenewalBackoff(
        until,
        f"the authority allows {CERTIFICATES_A_WEEK} certificates a week for the same domains, and "
        f"{len(ends)} are used. The next order is on {_format_date(until)}. To order sooner, add a name "
        "to entry.domains",
    )


def apply_renewal_window(record: SiteCertificate, window: tuple[float, float]) -> SiteCertificate:
    """Move the renewal into the window that the authority suggests (ARI).

    The window of a revoked certificate is in the past.  The fingerprint chooses the moment, so all
    nodes choose the same one.  The last tenth of the lifetime is kept for failures.
    """
    if record.is_exposed:
        return record
    begins = record.begins_wall_s
    ends = record.ends_wall_s
    first, last = (min(max(bound_wall_s, begins), ends - (ends - begins) / 10) for bound_wall_s in window)
    share = int(record.fingerprint[:4], 16) / 0x10000
    return replace(record, renew_wall_s=first + (last - first) * share)


# ------------------------------------------------------------------------- what to record


def seal_record(record: SiteCertificate, wall_s: float) -> SiteCertificate:
    """Begin to keep the keys from the witness.  The site's key must be replaced at once."""
    record = replace(_abandon_order(record, wall_s), is_sealed=True, is_exposed=bool(record.pem))
    return replace(record, renew_wall_s=min(record.renew_wall_s, wall_s))


def record_attempt(record: SiteCertificate, subject: CertificateSubject, wall_s: float) -> SiteCertificate:
    """Record an attempt before it is made.  It counts as failed until it brings a certificate."""
    if record.attempts.subject != subject:
        record = _abandon_order(record, wall_s)
    before = _attempts_for_subject(record, subject, wall_s)
    attempts = replace(
        before,
        count=before.count + 1,
        next_wall_s=wall_s + _PAUSES_S[min(before.count, len(_PAUSES_S) - 1)],
        recent_wall_s=(*before.recent_wall_s, wall_s),
    )
    return replace(record, attempts=attempts)


def record_order(record: SiteCertificate, order: OpenOrder | None) -> SiteCertificate:
    """Record the open order, or that it has ended without a certificate."""
    return replace(record, attempts=replace(record.attempts, order=order))


def record_challenges(record: SiteCertificate, needed: tuple[ChallengeRecord, ...]) -> SiteCertificate:
    """Record TXT records before they are added, so that any node can remove them."""
    return replace(record, challenges=tuple(dict.fromkeys((*record.challenges, *needed))))


def record_failure(record: SiteCertificate, problem: str, retry_after_s: float, wall_s: float) -> SiteCertificate:
    """Record why an attempt has failed.  Later attempts continue an open order for two days."""
    order = record.attempts.order
    if order is not None and wall_s - order.wall_s > _ORDER_LASTS_S:
        record = _abandon_order(record, wall_s)
    next_wall_s = max(record.attempts.next_wall_s, wall_s + min(retry_after_s, WEEK_S))
    record = replace(record, attempts=replace(record.attempts, next_wall_s=next_wall_s))
    return record_problem(record, f"{problem}. The next attempt is on {_format_date(next_wall_s)}", wall_s)


def record_new_certificate(record: SiteCertificate, pem: str, new: IssuedCertificate, wall_s: float) -> SiteCertificate:
    """Record the certificate of the open order.  It is due after two thirds of its lifetime."""
    subject = record.attempts.subject
    life_s = new.ends_wall_s - new.begins_wall_s
    counts_s = life_s if life_s < _SHORT_LIFE_S else WEEK_S
    return replace(
        record_problem(_record_issuance(record, wall_s, counts_s), "", wall_s),
        pem=pem,
        is_exposed=False,
        fingerprint=new.fingerprint,
        directory=subject.directory,
        domains=subject.domains,
        begins_wall_s=new.begins_wall_s,
        ends_wall_s=new.ends_wall_s,
        renew_wall_s=new.begins_wall_s + life_s * 2 / 3,
        attempts=AcmeAttempts(recent_wall_s=record.attempts.recent_wall_s[:-1]),
    )


def record_problem(record: SiteCertificate, problem: str, wall_s: float) -> SiteCertificate:
    """Record a problem, or "" for none.  One that follows another keeps the time of the first."""
    since_wall_s = min(record.problem_wall_s, wall_s) if record.problem else wall_s
    return replace(record, problem=problem, problem_wall_s=since_wall_s if problem else 0.0)


def _attempts_for_subject(record: SiteCertificate, subject: CertificateSubject, wall_s: float) -> AcmeAttempts:
    """Return the attempts that count.  Another subject starts without a pause."""
    attempts = record.attempts if record.attempts.subject == subject else AcmeAttempts(subject)
    recent = tuple(
        attempt_wall_s for attempt_wall_s in record.attempts.recent_wall_s if attempt_wall_s > wall_s - HOUR_S
    )
    return replace(attempts, recent_wall_s=recent)


def _abandon_order(record: SiteCertificate, wall_s: float) -> SiteCertificate:
    """Forget the open order.  Its outcome is unknown, so it counts as a certificate."""
    if record.attempts.order is None:
        return record
    return record_order(_record_issuance(record, wall_s, WEEK_S), None)


def _record_issuance(record: SiteCertificate, wall_s: float, for_s: float) -> SiteCertificate:
    kept = (issuance for issuance in record.issuances if issuance.counts_until_wall_s > wall_s)
    return replace(record, issuances=(*kept, CertificateIssuance(record.attempts.subject, wall_s + for_s)))


def _format_date(wall_s: float) -> str:
    return f"{datetime.fromtimestamp(wall_s, UTC):%Y-%m-%d at %H:%M} UTC"


# ------------------------------------------------------------------------- the addresses in DNS


def published_addresses(site: EntrySite, ledger: DnsDutyState, domain: str, wall_s: float) -> tuple[str, ...]:
    """Return the addresses that the authority may get for a domain whose records we manage.

    A removed address counts for two more TTLs: one for the provider to publish the change, and one
    for caches.  `wall_s` is the local time, like the ledger's.
    """
    sets = [records for records in ledger.records if records.name == domain and records.kind in ("A", "AAAA")]
    addresses = {value for records in sets for value in records.values}
    if not addresses:
        return ()
    ttl_s = max(site.ttl_s or 0, site.publish_s, *(records.ttl_s or 0 for records in sets))
    addresses.update(removal.address for removal in ledger.removals if removal.name == domain)
    addresses.update(
        change.address
        for change in ledger.changes
        if change.name == domain and not change.is_added and abs(wall_s - change.wall_s) < 2 * ttl_s
    )
    return tuple(sorted(addresses))
