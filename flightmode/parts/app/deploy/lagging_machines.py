"""Gives the current release to machines that lack it: new ones, and those that were down."""

from collections.abc import Collection

from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.errors import ChangeUnsettled
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.deploy.drains import open_traffic
from flightmode.parts.app.deploy.rollout import DeployRollout
from flightmode.parts.app.deploy.rules.next_step import DeployInputs, DeployProgress
from flightmode.parts.app.machines.deploy_machines import DeployMachines, connect_machines
from flightmode.parts.app.machines.links import Connect, connect_by_ssh, run_on_each
from flightmode.parts.app.release.static.distribute import StaticFiles


async def catch_up_machines(
    cluster_dir: ClusterDir,
    *,
    report: Report,
    lost: Collection[str] = (),
    new: Collection[str] = (),
    connect: Connect = connect_by_ssh,
) -> list[str]:
    """Build and start the release of the others, without migrations, and end leftover drains.

    Returns the machines that needed this.  A `new` machine counts even if the cluster was faster.
    It skips those that don't answer, or are not provisioned yet.
    Raises BuildFailed, ReleaseUnhealthy, DeployBusy, DeployUnfinished.
    """
    if not (names := app_machines(cluster_dir.config)):
        return []
    async with connect_machines(cluster_dir, connect, report, optional=names, lost=lost) as machines:
        try:
            changed = await catch_up(cluster_dir, machines)
        except ChangeUnsettled as reason:
            report(Caution(reason.message))
            return []
        serving = [machine.name for machine in machines.present if machine.current]
        return [name for name in machines.present_names if name in changed or (name in new and name in serving)]


async def catch_up(cluster_dir: ClusterDir, machines: DeployMachines, who: str = "") -> list[str]:
    """Give connected machines the current release, and return those that needed it.

    Raises ChangeUnsettled, and what `catch_up_machines` raises.
    """
    await machines.read_state()
    machines.refuse_disputed_record()
    await _keep_digests_of_older_releases(machines)
    _leave_out_unfit_machines(machines)
    if not _list_outdated_machines(machines):
        if await StaticFiles(machines).are_outdated():
            async with machines.hold_lock(who):
                await StaticFiles(machines).sync_to_machines(machines.record.good, is_new=False)
        return []
    async with machines.hold_lock(who), open_traffic(cluster_dir, machines) as traffic:
        _leave_out_unfit_machines(machines)
        record = machines.record
        if record.target not in ("", record.good):
            text = f"The change to release {record.target} was interrupted. To finish it, run"
            raise ChangeUnsettled(f"{text} `flightmode {'rollback' if record.is_rollback else 'deploy'}`.")
        behind = _list_outdated_machines(machines)
        # The other machines are neither checked nor restarted.
        progress = DeployProgress(healthy=frozenset(machines.present_names).difference(behind))
        await DeployRollout(machines, traffic, progress=progress).roll_out(record.good, DeployInputs(is_catch_up=True))
        return behind


def _leave_out_unfit_machines(machines: DeployMachines) -> None:
    """Skip those that are not provisioned yet, and those on which a catch-up might undo a rollback."""
    machines.left_out = (*machines.missing, *machines.with_ignored_copy)


async def _keep_digests_of_older_releases(machines: DeployMachines) -> None:
    """Note the digests that the record lacks, from the nodes' archives.

    When the nodes are lost, an application's machine can then supply their successors.
    """
    record = machines.record
    unknown = [release for release in record.history if release not in record.digests]
    if unknown and machines.digests.path:
        listings = await run_on_each(filter(machines.is_node, machines.links), machines.hash_archives)
        machines.digests.add_archives((pair for listing in listings.values() for pair in listing.items()), unknown)


def _list_outdated_machines(machines: DeployMachines) -> list[str]:
    record = machines.record
    if not record.good:
        return []
    return [
        machine.name
        for machine in machines.present
        if machine.current != record.good
        or not machine.has_passed
        or machine.is_paused
        or machine.name in record.drained
    ]
