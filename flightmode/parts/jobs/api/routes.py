"""GET /jobs and /jobs/{job}: the scheduled jobs, as the leader's steward has seen them."""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from flightmode.api.endpoint import ETCD_SILENT, GET, Route
from flightmode.api.routes.alerts import AlertSources
from flightmode.api.server.auth import KNOWN, OWNER
from flightmode.api.state.agent_state_interface import AgentStateReader
from flightmode.errors import RecordUnreadable
from flightmode.model.app.jobs import JOBS_DUTY, CachedJobRuns, JobsAnswer, JobsReport, runs_file_name
from flightmode.store import codec, keys

_LIST_JOBS: Final = GET(
    "/jobs",
    "jobs",
    "The scheduled jobs: the last run of each, and when it is due next.",
    {200: "The leader's latest report.", 503: ETCD_SILENT},
    JobsAnswer,
    admits=KNOWN,
)
_LIST_JOB_RUNS: Final = GET(
    "/jobs/{job}",
    "job_runs",
    "The last runs of one job, with their output. Only the leader's answer is current.",
    {200: "The runs.", 404: "This node has no runs of such a job."},
    CachedJobRuns,
    admits=OWNER,
)


@dataclass(frozen=True, slots=True)
class JobRoutes:
    """The handlers of both routes."""

    agent: AgentStateReader
    sources: AlertSources

    def list_routes(self) -> list[Route]:
        return [(_LIST_JOBS, self.list_jobs), (_LIST_JOB_RUNS, self.list_job_runs)]

    async def list_jobs(self, _: Request) -> Response:
        key = keys.duty_report(self.sources.cluster, JOBS_DUTY)
        report = codec.load_from_snapshot(JobsReport, await self.sources.store.read(key), key)
        return JSONResponse(codec.to_data(JobsAnswer(self.agent.wall_s(), report)))

    async def list_job_runs(self, request: Request) -> Response:
        steward_files, name = self.sources.steward_files, runs_file_name(request.path_params["job"])
        stored = (
            None if steward_files is None else await asyncio.to_thread(_load_stored_runs, steward_files.room / name)
        )
        if stored is None:
            raise HTTPException(404, "this node has no runs of such a job")
        return JSONResponse(codec.to_data(stored))


def _load_stored_runs(path: Path) -> CachedJobRuns | None:
    try:
        return codec.load(CachedJobRuns, path.read_bytes())
    except OSError, ValueError, RecordUnreadable:
        return None
