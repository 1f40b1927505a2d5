"""What `provision` does for the jobs."""

from flightmode.parts.jobs.provision.units import add_job_runner, plan_removal, plan_stop
from flightmode.provision.hooks import HostHooks, StateStage, UninstallStage

HOOKS = HostHooks(
    level=4,
    add_to_state={StateStage.BACKGROUND: (add_job_runner,)},
    plan_removal=plan_removal,
    plan_uninstall={UninstallStage.BEFORE_STOP: plan_stop},
)
