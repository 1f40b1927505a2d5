"""Gives the current release to machines that lack it: new ones, and those that were down."""

from collections.abc import Collection

from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.operations.deploy_connections import Connect, DeployMachines, connect_by_ssh, connect_machines
from flightmode.parts.app.operations.deploy_drains import open_traffic
from flightmode.parts.app.operations.deploy_rules import DeployInputs, DeployProgress
from flightmode.parts.app.operations.distribute_static_files import StaticFiles
from flightmode.parts.app.operations.rollout import DeployRollout


async def catch_up_machines(
    cluster_dir: ClusterDir, *, report: Report, lost: Collection[str] = (), connect: Connect = connect_by_ssh
) -> list[str]:
    """Build and start the release of the others, without migrations, and end leftover drains.

    Returns the machines that needed this.  It skips those that don't answer, or are not provisioned
    yet.  Raises BuildFailed, ReleaseUnhealthy, DeployBusy, DeployUnfinished.
    """
    if not (names := app_machines(cluster_dir.config)):
        return []
    async with connect_machines(cluster_dir, connect, report, optional=names, lost=lost) as machines:
        await machines.read_state()
        await machines.save_archive_digests()
        machines.left_out = tuple(machines.missing)
        if not _list_outdated_machines(machines):
            if await StaticFiles(machines).are_outdated():
                async with machines.hold_lock():
                    await StaticFiles(machines).sync_to_machines(machines.record.good, is_new=False)
            return []
        async with machines.hold_lock(), open_traffic(cluster_dir, machines) as traffic:
            record, behind = machines.record, _list_outdated_machines(machines)
            if record.is_unconfirmed:
                text = f"An application's machine says that {record.good} was deployed, but no node"
                report(Caution(f"{text} confirms that. To settle it, run `flightmode deploy`."))
                return []
            if record.target not in ("", record.good):
                text = f"The change to release {record.target} was interrupted. To finish it, run"
                verb = "rollback" if record.is_rollback else "deploy"
                report(Caution(f"{text} `flightmode {verb}`."))
                return []
            # The other machines are neither checked nor restarted.
            others = {each.name: "" for each in machines.present if each.name not in behind}
            await DeployRollout(machines, traffic, memory=DeployProgress(others)).roll_out(record.good, DeployInputs())
            return behind


def _list_outdated_machines(machines: DeployMachines) -> list[str]:
    record = machines.record
    return [
        each.name
        for each in machines.present
        if record.good
        if each.current != record.good or not each.has_passed or each.name in record.drained
    ]
