"""The steward's duty `jobs`, and the alerts about them."""

from collections.abc import Iterable, Iterator

from flightmode.alert.signal import AlertSignal
from flightmode.model.jobs import JOBS_DUTY, JobsReport
from flightmode.parts.jobs.rules.alerts import job_signals
from flightmode.steward.duty import Duty, DutyReports
from flightmode.steward.hooks import AlertSource, StewardHooks, StewardSetup


class JobAlertSource(AlertSource):
    comes_first = True

    async def read_signals(self, reports: DutyReports, wall_s: float) -> Iterable[AlertSignal]:
        return job_signals(await reports.read_report(JobsReport, JOBS_DUTY), wall_s)


def _build_duties(setup: StewardSetup) -> Iterator[Duty]:
    """The duty also creates the table of the workers' leases, so it runs even without [jobs]."""
    if setup.has_database:
        from flightmode.parts.jobs.steward.build_duty import build_job_duty

        yield build_job_duty(setup)


HOOKS = StewardHooks(_build_duties, build_alert_sources=lambda config, _: [JobAlertSource()] if config.jobs else [])
