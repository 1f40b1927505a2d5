"""Puts the schedulers' reports into words: the alarm, the notice, and the heavy client and page.  Pure.

`overload.py` decides which of them is due.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from flightmode.health import entry_finding_codes as entry_lacks
from flightmode.health import finding_codes as lacks
from flightmode.health.client_findings import check_proxy_reports, sanitize_remote_text
from flightmode.health.customer_impact import has_no_primary
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding
from flightmode.model.text.plural import format_count
from flightmode.model.web.scheduler_report import SchedulerReport
from flightmode.parts.entry.haproxy.rules.overload import Cause, has_long_queue, judge_overload
from flightmode.parts.entry.state.rules.site_facts import SiteFacts, site_facts_of

_HEAVY_PERCENT: Final = 33
_LEAST_REQUESTS: Final = 5
_CAUSES: Final = {
    Cause.CLIENT: "One client is the cause",
    Cause.PAGE: "One page is the cause",
    Cause.GROWTH: "The cause is growth of the usual traffic: add workers, or more or larger machines",
}
_SLOW_SITE_CODES: Final = frozenset(
    kind.code
    for kind in (
        entry_lacks.AppDown,
        entry_lacks.SiteFails,
        entry_lacks.RequestsFail,
        entry_lacks.AppOverloaded,
        lacks.SiteDown,
        lacks.ClientsTurnedAway,
    )
)


def check_overload(facts: HealthFacts) -> Iterator[Finding]:
    """Check that each machine's application answers its customers in time."""
    entry = site_facts_of(facts.evidence)
    if entry is None or has_no_primary(facts) or entry.in_maintenance:
        return
    for machine, report in _list_scheduler_reports(entry):
        overload = judge_overload(report)
        if overload is not None and not overload.is_absorbed:
            sentences = [
                f"the application on {machine} is overloaded: {_describe_harm(report)}",
                _describe_cause(facts, report, overload.cause),
            ]
            if has_long_queue(report):
                sentences.append(f"Its measured capacity is {_describe_capacity(report)}")
            yield entry_lacks.AppOverloaded.build_finding(". ".join(sentences), machine)


def _list_scheduler_reports(entry: SiteFacts) -> list[tuple[str, SchedulerReport]]:
    return [(machine, report.scheduler) for machine, report in entry.reports.items() if report.scheduler is not None]


def _describe_harm(report: SchedulerReport) -> str:
    kinds = f"{report.late} late, {report.refused} refused, {report.abandoned} abandoned"
    return f"{report.hurt} of the last minute's {report.requests} requests were not answered in time ({kinds})"


def _describe_cause(facts: HealthFacts, report: SchedulerReport, cause: Cause) -> str:
    """Return the sentence on the cause.  A stall looks like growth, but more machines would not help."""
    if cause is not Cause.GROWTH:
        return _CAUSES[cause]
    if facts.evidence.causes.found or any(finding.hurts for finding in check_proxy_reports(facts.evidence)):
        return "It waits for the database"
    if not has_long_queue(report):
        return "It answers slowly, although few requests wait"
    if not report.waiting:
        return "No request waits at the moment"
    return _CAUSES[cause] if report.answers_per_s else "It hangs, and answers nothing"


def _describe_capacity(report: SchedulerReport) -> str:
    rate = f"{report.answers_per_s:.{0 if report.answers_per_s >= 10 else 1}f}"
    return f"{format_count(report.limit, 'request')} at once, and {rate} responses a second"


def add_heavy_traffic(facts: HealthFacts, findings: Iterable[Finding]) -> Iterator[Finding]:
    """Yield the findings.  Those that overload may explain also say who holds the application's time."""
    entry = site_facts_of(facts.evidence)
    for finding in findings:
        heavy = _describe_heavy_traffic(entry, finding) if entry and finding.code in _SLOW_SITE_CODES else ""
        what = f"{finding.what.removesuffix('.')}. {heavy}"
        yield replace(finding, what=what, heavy_traffic=heavy) if heavy else finding


def _describe_heavy_traffic(entry: SiteFacts, finding: Finding) -> str:
    """The finding's machine comes first.  But entries pass requests on, so another may know the cause."""
    reports = _list_scheduler_reports(entry)
    own = [(machine, report) for machine, report in reports if machine == finding.node]
    others = [] if finding.code == entry_lacks.AppOverloaded.code else sorted(reports, key=lambda pair: -pair[1].hurt)
    return next(filter(None, (_describe_shares(machine, report) for machine, report in (*own, *others))), "")


def _describe_shares(machine: str, report: SchedulerReport) -> str:
    """Return a sentence about the heavy client and page, or "" if none stands out or nothing is slow."""
    shares = " and ".join(
        f"{kind} {sanitize_remote_text(heavy.name)} had {heavy.percent} % ({heavy.requests} requests)"
        for kind, heavy in (("the client", report.client), ("the page", report.page))
        if heavy is not None and heavy.percent >= _HEAVY_PERCENT and heavy.requests >= _LEAST_REQUESTS
    )
    return f"Of the last minute's running time on {machine}, {shares}" if shares and report.hurt else ""


def _list_absorbing_reports(entry: SiteFacts) -> list[tuple[str, SchedulerReport]]:
    return [
        (machine, report)
        for machine, report in _list_scheduler_reports(entry)
        if (overload := judge_overload(report)) is not None and overload.is_absorbed
    ]


def list_overload_notices(facts: HealthFacts) -> Iterator[Finding]:
    """Yield the notice for the record, if a scheduler holds back a flood."""
    entry = site_facts_of(facts.evidence)
    if entry is not None and (reports := _list_absorbing_reports(entry)):
        notice = entry_lacks.OverloadAbsorbed.build_finding(describe_absorbed_overload(entry))
        yield replace(notice, heavy_traffic=_describe_shares(*reports[0]))


def describe_absorbed_overload(entry: SiteFacts) -> str:
    """Return the text of the notice, or "" if no scheduler holds back a flood."""
    reports = _list_absorbing_reports(entry)
    if not reports:
        return ""
    text = f"heavy requests wait on {' and '.join(machine for machine, _ in reports)}, so that others are served"
    if refused := sum(report.refused for _, report in reports):
        text += f", and {refused} got a 503 in the last minute"
    machine, report = reports[0]
    capacity = f"The measured capacity of {machine} is {_describe_capacity(report)}"
    return ". ".join(filter(None, (text, capacity, _describe_shares(machine, report))))
