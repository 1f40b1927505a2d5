"""The application's steps in a change of the machines."""

from collections.abc import Sequence
from contextlib import suppress

from flightmode.errors import FlightmodeError
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.rollout.hooks import Rollout, RolloutHooks
from flightmode.parts.app.deploy.drains import connect_to_nodes, hurry_entries
from flightmode.parts.app.deploy.provision.app_update import AppUpdate
from flightmode.provision.step import AppWork, HostPlan


async def _prepare_update(cluster_dir: ClusterDir, plans: Sequence[HostPlan]) -> None:
    if any(plan.app is AppWork.RESTART for plan in plans):
        # The drain reports an operator's certificate that can't be used.
        with suppress(FlightmodeError):
            async with connect_to_nodes(cluster_dir) as cluster:
                await hurry_entries(cluster)


def _app_update(run: Rollout) -> AppUpdate:
    planned = run.planned if run.with_app else ()
    return AppUpdate(run.cluster_dir, planned, run.report, run.lost, run.caught_up, run.despite_findings)


async def _update_machines(run: Rollout) -> int:
    app = _app_update(run)
    return await (app.update_replacement_node() if run.replaces_node else app.update_machines())


HOOKS = RolloutHooks(
    prepare_update=_prepare_update,
    update_services=_update_machines,
    remove_services=lambda run: _app_update(run).remove_from_old_machines(keep=run.kept),
    list_next_steps=lambda run: _app_update(run).suggest_next_commands(),
)
