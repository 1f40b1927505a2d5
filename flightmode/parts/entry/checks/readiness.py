"""`flightmode entry --wait`: waits until the whole site works."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from flightmode.model.web.entry import EntrySite
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.entry.checks.rules.readiness import list_readiness_waits
from flightmode.parts.entry.state.node_requests import EntryWaitResult, fetch_overview, wait_for_rule
from flightmode.parts.entry.state.rules.overview import PendingCondition

FETCH_EVERY_S: Final = 3.0


@dataclass(frozen=True, slots=True)
class PublicUrlProblem:
    """Something that a request to the site's public URL has found."""

    text: str
    is_failure: bool
    """False: it is only advice."""


async def wait_until_ready(
    cluster: ClusterClient,
    fetch_site: Callable[[EntrySite], Awaitable[list[PublicUrlProblem]]] | None,
    within_s: float,
    report: Report,
) -> EntryWaitResult:
    """Wait until every machine is healthy, in DNS, and has a real certificate, and the public URL works.

    `fetch_site` returns the problems of that URL.  Those that are no failure are reported at the end.  With None,
    the URL is not fetched.
    """
    began_s = time.monotonic()
    overview = await fetch_overview(cluster)
    reported: list[str] = []
    while True:
        waited = await wait_for_rule(
            cluster, overview, list_readiness_waits, began_s + within_s - time.monotonic(), report
        )
        overview = waited.seen
        problems = [] if waited.left or fetch_site is None else await fetch_site(overview.site)
        took_s = time.monotonic() - began_s
        failures = [problem.text for problem in problems if problem.is_failure]
        if not failures or took_s >= within_s:
            for problem in problems:
                if not problem.is_failure:
                    report(Caution(problem.text))
            left = waited.left or tuple(PendingCondition("public", "", failure) for failure in failures)
            return EntryWaitResult(overview, left, took_s)
        for failure in failures:
            if failure not in reported:
                report(f"waiting: {failure}")
        reported = failures
        await asyncio.sleep(min(FETCH_EVERY_S, within_s - took_s))
