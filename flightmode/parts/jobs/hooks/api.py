"""Adds /jobs to the nodes' API.  It also answers without jobs, because their last runs may still be stored."""

from dataclasses import replace

from flightmode.api.hooks import ApiHooks, ApiNode
from flightmode.api.routes.context import ApiContext, ApiPart
from flightmode.health.finding import Finding
from flightmode.model.app.jobs import JOBS_DUTY, JobsReport
from flightmode.parts.jobs.api.routes import JobRoutes
from flightmode.store.stored_reports import ReportReader


def _start_routes(api: ApiContext) -> ApiPart:
    return ApiPart(JobRoutes(api.agent, api.alert_sources).list_routes(), listed_before="/consumers")


def _start(api: ApiContext, node: ApiNode) -> ApiPart:
    async def read_findings(reports: ReportReader) -> list[Finding]:
        # Imported here, because only a node whose metrics are read needs it.
        from flightmode.parts.jobs.rules.findings import list_job_findings

        return list_job_findings(await reports.read_report(JobsReport, JOBS_DUTY), api.agent.wall_s())

    return replace(_start_routes(api), read_findings=read_findings if node.config.jobs else None)


HOOKS = ApiHooks(_start, _start_routes)
