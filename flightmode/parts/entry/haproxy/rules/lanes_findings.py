"""Names the heavy client or page in the findings, and tells absorbed overload from harm.  Pure."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from flightmode.health import entry_finding_codes as entry_lacks
from flightmode.health import finding_codes as lacks
from flightmode.health.client_findings import sanitize_remote_text
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding
from flightmode.model.web.access_log import HeavyTraffic
from flightmode.model.web.entry import EntryReport
from flightmode.parts.entry.state.rules.site_facts import SiteFacts, site_facts_of

_QUEUED_S: Final = 20.0
"""A shorter queue may be a burst, or the wait for a failover."""
_REFUSED_PER_SERVED: Final = 10
"""A site whose main page hangs still answers a few requests, such as those for `robots.txt`."""
_SOLE_CLIENT_PERCENT: Final = 80
"""With a smaller share of the waiting time, many others wait too."""
_FEW_OTHERS: Final = 10
"""Fewer refusals in a minute may be one visitor's."""
_OF_A_SLOW_SITE: Final = frozenset(
    kind.code
    for kind in (
        entry_lacks.AppDown,
        entry_lacks.SiteFails,
        entry_lacks.RequestsFail,
        lacks.SiteDown,
        lacks.ClientsTurnedAway,
    )
)


def add_heavy_traffic(facts: HealthFacts, findings: Iterable[Finding]) -> Iterator[Finding]:
    """Yield the findings.  Those that overload may explain also say who holds the application's time."""
    entry = site_facts_of(facts.evidence)
    for finding in findings:
        heavy = describe_heavy_traffic(entry, finding.node) if entry and finding.code in _OF_A_SLOW_SITE else ""
        what = f"{finding.what.removesuffix('.')}. {heavy}"
        yield replace(finding, what=what, heavy_traffic=heavy) if heavy else finding


def describe_heavy_traffic(entry: SiteFacts, machine: str | None = None) -> str:
    """Return a sentence about the heavy client and page, or "" if none stands out.

    That machine's entry comes first.  But entries pass requests on, so another may know the cause.
    """
    reports = [report for report in entry.reports.values() if report.heavy_client or report.heavy_page]
    if not reports:
        return ""
    report = max(reports, key=lambda candidate: (candidate.machine == machine, candidate.under_way))
    named = (("the client", report.heavy_client), ("the page", report.heavy_page))
    shares = " and ".join(_describe_share(kind, heavy) for kind, heavy in named if heavy is not None)
    return f"Of the last minute's waiting time at the entry on {report.machine}, {shares}"


def _describe_share(kind: str, heavy: HeavyTraffic) -> str:
    return f"{kind} {sanitize_remote_text(heavy.name)} had {heavy.percent} % ({heavy.requests} requests)"


def is_overload_absorbed(report: EntryReport) -> bool:
    """Whether the entry serves enough others beside the heavy lane, or holds back only one program.

    One address is not enough for that, because a CDN or an office has many customers behind it.
    """
    if report.served_ordinary * _REFUSED_PER_SERVED >= max(1, report.refused):
        return True
    is_one_client = report.heavy_client is not None and report.heavy_client.percent >= _SOLE_CLIENT_PERCENT
    return is_one_client and report.refused_others is not None and report.refused_others < _FEW_OTHERS


def _list_absorbing_reports(entry: SiteFacts) -> list[EntryReport]:
    return [
        report
        for report in entry.reports.values()
        if (report.refused or report.queued_s >= _QUEUED_S) and is_overload_absorbed(report)
    ]


def list_overload_notices(facts: HealthFacts) -> Iterator[Finding]:
    """Yield the notice for the record, if an entry holds back heavy requests."""
    entry = site_facts_of(facts.evidence)
    if entry is not None and (reports := _list_absorbing_reports(entry)):
        notice = entry_lacks.OverloadAbsorbed.build_finding(describe_absorbed_overload(entry))
        yield replace(notice, heavy_traffic=describe_heavy_traffic(entry, reports[0].machine))


def describe_absorbed_overload(entry: SiteFacts) -> str:
    """Return the text of the notice, or "" if no entry holds back heavy requests."""
    reports = _list_absorbing_reports(entry)
    if not reports:
        return ""
    machines = " and ".join(report.machine for report in reports)
    refused = sum(report.refused for report in reports)
    text = f"heavy requests wait at the entry on {machines}, so that others are served"
    if refused:
        text += f", and {refused} got a 503 in the last minute"
    heavy = describe_heavy_traffic(entry, reports[0].machine)
    return f"{text}. {heavy}" if heavy else text
