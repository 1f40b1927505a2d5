"""The scheduled jobs' findings in `status`."""

from flightmode.operations.status import StatusHooks
from flightmode.parts.jobs.operations.job_status import fetch_job_findings

HOOKS = StatusHooks(lambda cluster, status, here: fetch_job_findings(cluster, status, here.jobs))
