"""The rules for outside services, and for what ends on a date: certificates, domains and tokens.  Pure."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from flightmode.errors import FlightmodeError, ServiceSilent, StewardSilent
from flightmode.errors.notify import SiteExpires, TokenExpires
from flightmode.health.finding import Finding, Level, confirm, doubt, wait_for, warn
from flightmode.health.finding_codes import CertificateEnds
from flightmode.health.reported_facts import DependencyState, ReportedFacts
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.time_units import DAY_S, HOUR_S

_NOTICE_S: Final = 30 * DAY_S
_DOMAIN_NOTICE_S: Final = 45 * DAY_S
_AWAY_S: Final = 120.0
_AUTOMATED_S: Final = 91 * DAY_S
"""A third party renews a certificate with a life this short by a tool."""


def describe_expiry(left_s: float) -> str:
    return f"expires in {humanize_duration(left_s)}" if left_s > 0 else "has expired"


def judge_date(
    kind: type[FlightmodeError], thing: str, ends_s: float, notice_s: float | None, facts: ReportedFacts
) -> Finding:
    """Warn from `notice_s` before the end.  Earlier, or without a notice, the date only matters to a flight."""
    text, lasts = f"{thing} {describe_expiry(ends_s - facts.wall_s)}", ends_s > max(facts.wall_s, facts.until_wall_s)
    if notice_s is not None and facts.wall_s >= (since_s := ends_s - notice_s):
        return warn(kind, text, subject=thing, since_wall_s=since_s, hurts_at_wall_s=ends_s, can_wait=lasts)
    return confirm(text) if lasts else doubt(text, kind.hint)


def judge_certificate(owner: str, ends_wall_s: float, wall_s: float, until_wall_s: float = 0.0) -> Finding:
    """Judge one of the cluster's own certificates."""
    times = ReportedFacts(wall_s=wall_s, until_wall_s=until_wall_s)
    found = judge_date(CertificateEnds, f"the certificate of {owner}", ends_wall_s, _NOTICE_S, times)
    return replace(found, node=owner, subject="")


def check_tokens(facts: ReportedFacts) -> Iterator[Finding]:
    for each in facts.tokens:
        if each.problem:
            yield doubt(f"can't tell when {each.what} expires: {each.problem}", TokenExpires.hint)
        elif each.ends_wall_s is None:
            yield confirm(f"{each.what} never expires")
        if each.ends_wall_s is not None:
            yield judge_date(TokenExpires, each.what, each.ends_wall_s, _NOTICE_S, facts)


def check_dates_age(facts: ReportedFacts) -> Iterator[Finding]:
    """The dates of an old report still count, so that a steward that hangs ends no alert."""
    age_s = facts.wall_s - facts.dates_wall_s
    if facts.dates_wall_s and age_s >= DAY_S:
        text = f"no steward has looked up the dates of your domains and tokens for {humanize_duration(age_s)}"
        yield warn(StewardSilent, text, subject="dates", since_wall_s=facts.dates_wall_s + DAY_S, after_s=HOUR_S)
    elif facts.has_entry and not facts.dates_wall_s:
        text = "no report says yet when your site's domain expires"
        yield wait_for(text, None, f"flightmode explain {SiteExpires.code}")


def check_entry_domains(facts: ReportedFacts) -> Iterator[Finding]:
    """Some registries never tell the date, and that is only advice.  A failed lookup stops a flight."""
    for each in facts.domains:
        if each.ends_wall_s is not None:
            yield judge_date(SiteExpires, each.what, each.ends_wall_s, _DOMAIN_NOTICE_S, facts)
        else:
            text = f"can't tell when {each.what} expires: {each.problem}"
            yield warn(SiteExpires, text, level=Level.NEWS if each.has_failed else Level.NOTE, after_s=2 * DAY_S)


def check_services(facts: ReportedFacts, *, are_own: bool) -> Iterator[Finding]:
    """Judge [websites], or else [dependencies]."""
    for each in (each for each in facts.dependencies if each.is_own == are_own):
        ends = (("certificate", each.certificate_ends_wall_s), ("domain", each.domain_ends_wall_s))
        lasting = "".join(f", its {what} {describe_expiry(at_s - facts.wall_s)}" for what, at_s in ends if at_s)
        wrong = [found for found in _check_service(each, facts) if found.level != Level.OK]
        yield from wrong or [confirm(f"{each.name}: {each.evidence}{lasting}")]


def _check_service(each: DependencyState, facts: ReportedFacts) -> Iterator[Finding]:
    text = f"{each.name}: {each.evidence}"
    if not each.evidence:
        yield doubt(f"{each.name}: no steward has checked it recently", "systemctl status flightmode-steward")
    elif not each.answers and each.is_own:
        # The verdict on the customers raises the alarm.
        yield doubt(text, "flightmode explain FM684")
    elif not each.answers:
        text += ". If it is your own site, move it to [websites] in flightmode.toml: then you get an alarm"
        found = warn(ServiceSilent, text, level=Level.NEWS, remedy="flightmode explain FM974", after_s=_AWAY_S)
        yield replace(found, subject=each.name, customers=f"Features that need {each.name} don't work.")
    elif each.domain_problem:
        yield doubt(f"can't tell when the domain of {each.name} expires: {each.domain_problem}", SiteExpires.hint)
    ends_s = each.certificate_ends_wall_s
    if ends_s is not None and not _is_renewed_in_time(each, ends_s - facts.wall_s):
        notice_s = min(14 * DAY_S, each.certificate_life_s / 6) if each.is_own else None
        yield judge_date(SiteExpires, f"the TLS certificate of {each.name}", ends_s, notice_s, facts)
    if (ends_s := each.domain_ends_wall_s) is not None:
        notice_s = _DOMAIN_NOTICE_S if each.is_own else None
        found = judge_date(SiteExpires, f"the domain {each.domain} of {each.name}", ends_s, notice_s, facts)
        yield replace(found, subject=f"the domain {each.domain}")


def _is_renewed_in_time(service: DependencyState, left_s: float) -> bool:
    """Whether a tool renews the certificate, and is not late.  Tools begin when a third of its life is left.

    A short life proves no tool for the owner's website: people also renew by hand, and not during a flight.
    """
    has_tool = service.certificate_renews if service.is_own else service.certificate_life_s <= _AUTOMATED_S
    return has_tool and left_s > service.certificate_life_s / 4
