"""Asks the nodes about the scheduled jobs, for `flightmode jobs` and `flightmode status`."""

from collections.abc import Sequence

from flightmode.errors import FlightmodeError, WrongAnswer
from flightmode.health.finding import Finding
from flightmode.model.app.jobs import CachedJobRuns, JobsAnswer, JobsReport
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.api import ClusterClient, NodeResponse, error_from_response
from flightmode.parts.jobs.rules.findings import list_job_findings, unknown_state_finding
from flightmode.store import codec


def parse_jobs_report(answer: NodeResponse) -> tuple[JobsReport | None, float]:
    """Return the report in an answer of /jobs, and the node's time.  Raises FlightmodeError."""
    if answer.status != 200:
        raise WrongAnswer(f"{answer.node} does not report on jobs (HTTP {answer.status})")
    found = codec.from_data(JobsAnswer, answer.body)
    return found.report, found.wall_s


async def fetch_job_runs(cluster: ClusterClient, report: JobsReport, job: str) -> CachedJobRuns:
    """Return a job's runs, from the node that wrote the report.  Raises FlightmodeError."""
    answer = await cluster.get(report.node, f"/jobs/{job}")
    if answer.status != 200:
        raise error_from_response(answer)
    return codec.from_data(CachedJobRuns, answer.body)


async def fetch_job_findings(cluster: ClusterClient, status: Status, names: Sequence[str]) -> list[Finding]:
    """Return the findings.  Without etcd there are none."""
    if not (names and status.store_reachable):
        return []
    try:
        return list_job_findings(*parse_jobs_report(await cluster.get(status.node, "/jobs")), names)
    except FlightmodeError as failure:
        return [unknown_state_finding(failure.message)]
