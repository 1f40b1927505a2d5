"""Checks an edit that gives the cluster another first storage."""

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from flightmode.backups.pgbackrest.settings import SECOND_FILES, all_secret_names
from flightmode.backups.rules.second_storage import check_storage_change, is_working_second_storage
from flightmode.config.backup import BackupStorageKind
from flightmode.config.derived.backup_places import name_storage
from flightmode.errors import FlightmodeError, RequestWrong
from flightmode.operations.backups.list_and_request import fetch_backups
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.provision.desired.desired_state import TOML
from flightmode.provision.step import HostPlan
from flightmode.shell_template import sh


async def check_new_storage(
    cluster_dir: ClusterDir, plan_nodes: Callable[[], Awaitable[Sequence[HostPlan]]], report: Report
) -> None:
    """Warn if [backup] names a storage that lacks the history.  Raises RequestWrong.

    A cluster that does not answer must still be repairable.  `plan_nodes` is called only if the storages are swapped.
    """
    backup = cluster_dir.config.backup
    if backup.kind is None:
        return
    try:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
            backups = await fetch_backups(cluster)
    except FlightmodeError as failure:
        if backup.second is not None:
            report(Caution(f"Skipping the check whether [backup] has the cluster's history. Cause: {failure.message}"))
        return
    if is_working_second_storage(backups, name_storage(backup)):
        check_keys_exchanged(cluster_dir.home / "secrets", backup.kind, await plan_nodes())
    if (warning := check_storage_change(backups, name_storage(backup))) is not None:
        report(Caution(f"warning: {warning}"))


def check_keys_exchanged(secrets: Path, kind: BackupStorageKind, plans: Sequence[HostPlan]) -> None:
    """Raise RequestWrong if the second storage becomes the first, and the nodes keep the old one's key."""
    written = [[x.path for step in each.steps for x in step.files] for each in plans if each.has_database]
    if not written or not all(TOML in paths for paths in written):
        # An interrupted run may have brought the keys.
        return
    names = {Path(path).name for paths in written for path in paths}
    for name in (each for each in all_secret_names(kind) if each in SECOND_FILES and each not in names):
        first, second = secrets / name, secrets / SECOND_FILES[name]
        if second.exists() and first.read_bytes().strip() != second.read_bytes().strip():
            text = (
                f"[backup] now names the second storage, but {first} is still the old storage's. "
                f"Exchange that file with {second.name}, and run the command again"
            )
            raise RequestWrong(text, hint=sh(t"ls -l {secrets}"), changed_nothing=True)
