"""The checks of the application."""

from flightmode.health.facts import CheckStage, HealthHooks
from flightmode.parts.app.deploy.rules.bad_release_findings import (
    check_last_trial,
    check_previous_release,
    check_release_harm,
)
from flightmode.parts.app.deploy.rules.catch_up import check_catch_up
from flightmode.parts.app.workers.rules.findings import check_local_files, check_web_restarts, check_workers
from flightmode.parts.app.workers.rules.layers import check_layers

HOOKS = HealthHooks(
    {
        CheckStage.SERVICE: (check_release_harm,),
        CheckStage.REQUESTS: (check_last_trial, check_previous_release),
        CheckStage.BACKGROUND: (check_workers, check_web_restarts, check_catch_up),
        CheckStage.ADVICE: (check_local_files, check_layers),
    }
)
