"""The steward's duty `jobs`, and the alerts about them."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from flightmode.health.finding import Finding
from flightmode.model.app.jobs import JOBS_DUTY, JobsReport
from flightmode.parts.jobs.rules.findings import list_job_findings
from flightmode.steward.duty import Duty, DutyReports
from flightmode.steward.hooks import AlertSource, StewardHooks, StewardSetup


class JobAlertSource(AlertSource):
    async def read_findings(self, reports: DutyReports, wall_s: float) -> Iterable[Finding]:
        found = list_job_findings(await reports.read_report(JobsReport, JOBS_DUTY), wall_s)
        # A run has the times of the database. An alert must not age by that clock.
        return [replace(each, since_wall_s=None) for each in found]


def _build_duties(setup: StewardSetup) -> Iterator[Duty]:
    """The duty also creates the table of the workers' leases, so it runs even without [jobs]."""
    if setup.has_database:
        from flightmode.parts.jobs.steward.build_duty import build_job_duty

        yield build_job_duty(setup)


HOOKS = StewardHooks(_build_duties, build_alert_sources=lambda config, _: [JobAlertSource()] if config.jobs else [])
