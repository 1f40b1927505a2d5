"""The application's steps in a change of the machines."""

from flightmode.operations.rollout.hooks import Rollout, RolloutHooks
from flightmode.parts.app.operations.apply_app_settings import AppUpdate
from flightmode.parts.app.operations.restart import announce_drains


def _app_update(run: Rollout) -> AppUpdate:
    return AppUpdate(run.cluster_dir, run.planned if run.with_app else (), run.report, run.lost, run.caught_up)


async def _update_machines(run: Rollout) -> int:
    app = _app_update(run)
    return await (app.update_replacement_node() if run.replaces_node else app.update_machines())


HOOKS = RolloutHooks(
    prepare_update=announce_drains,
    update_services=_update_machines,
    remove_services=lambda run: _app_update(run).remove_from_old_machines(keep=run.kept),
    list_next_steps=lambda run: _app_update(run).suggest_next_commands(),
)
