"""Finds the edits on the owner's computer that `provision` has not installed yet."""

from flightmode.errors import DirectoryOutdated, FlightmodeError
from flightmode.model.app.app_paths import ENVIRONMENT
from flightmode.model.app.releases import OwnerFiles
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.machines import steps
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import run_on_each
from flightmode.parts.app.machines.provision.environment import build_app_environment, render_environment_file
from flightmode.parts.app.machines.provision.units import render_app_units
from flightmode.parts.app.machines.trusted_digests import compute_digest
from flightmode.pki.password_change_log import read_password_changes
from flightmode.provision.desired.desired_state import UNITS
from flightmode.provision.facts.detect_stale_local_passwords import refuse_outdated_directory


def read_owner_files(cluster_dir: ClusterDir, report: Report) -> OwnerFiles | None:
    """Return what this computer would install.  An unreadable file must not hold up a rollback."""
    config = cluster_dir.config
    try:
        environment = render_environment_file(build_app_environment(config, cluster_dir.home))
        password_changes = tuple(read_password_changes(cluster_dir.home / "secrets"))
    except FlightmodeError as failure:
        report(f"The machines' settings were not compared: {failure.message}")
        return None
    units = {f"{UNITS}/{name}": compute_digest(text.encode()) for name, text in render_app_units(config).items()}
    return OwnerFiles({ENVIRONMENT: compute_digest(environment), **units}, password_changes)


async def warn_of_pending_settings(machines: DeployMachines, files: OwnerFiles) -> None:
    """Say which machines have other settings or secrets than the owner."""
    names = machines.present_names
    last_changes = await run_on_each(names, lambda name: machines.run_step(name, steps.ReadLastPasswordChange()))
    for name, result in last_changes.items():
        try:
            refuse_outdated_directory(name, result.out.strip(), files.password_changes)
        except DirectoryOutdated as failure:
            machines.report(Caution(f"The machines keep their passwords, but {failure.message}"))
            return
    changes = await run_on_each(names, lambda name: machines.run_step(name, steps.FindChangedFiles(files.digests)))
    for name, result in changes.items():
        if paths := result.out.split():
            what = "secrets" if ENVIRONMENT in paths else "[app] settings"
            text = f"{name} has other {what} than this computer, and keeps them."
            machines.report(Caution(f"{text} To install yours, run `flightmode provision`."))
