"""Asks the nodes about the scheduled jobs, for `flightmode jobs` and `flightmode status`."""

from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from flightmode.errors import FlightmodeError, WrongAnswer
from flightmode.model.jobs import JobsReport, KeptRuns
from flightmode.operations.clients.api import Answer, Cluster, error_in
from flightmode.parts.jobs.rules.findings import findings_of, unknown
from flightmode.preflight.finding import Finding, Level
from flightmode.store import codec


def report_in(answer: Answer) -> tuple[JobsReport | None, float]:
    """Return the report in an answer of /jobs, and the node's time.  Raises FlightmodeError."""
    if answer.status != 200:
        raise WrongAnswer(f"{answer.node} does not report on jobs (HTTP {answer.status})")
    report = answer.body["report"]
    return None if report is None else codec.from_data(JobsReport, report), answer.body["wall_s"]


async def runs_of(cluster: Cluster, report: JobsReport, job: str) -> KeptRuns:
    """Return a job's runs, from the node that wrote the report.  Raises FlightmodeError."""
    answer = await cluster.get(report.node, f"/jobs/{job}")
    if answer.status != 200:
        raise error_in(answer)
    return codec.from_data(KeptRuns, answer.body)


async def job_findings(
    cluster: Cluster, status: dict[str, Any], names: Sequence[str]
) -> list[dict[str, Any]]:
    """Return the findings in the form of /status.  Without etcd there are none."""
    if not status["store_reachable"]:
        return []
    try:
        found = findings_of(*report_in(await cluster.get(status["node"], "/jobs")), names)
    except FlightmodeError as failure:
        found = [unknown(failure.message)]
    return [asdict(Finding(Level.WARNING, each.code, each.text, each.remedy)) for each in found]
