"""Checks an edit that gives the cluster another first storage."""

from flightmode.backup.second_storage_state import check_storage_change
from flightmode.config.backup_places import name_storage
from flightmode.errors import FlightmodeError
from flightmode.operations.backups.list_and_request import fetch_backups
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report


async def check_new_storage(cluster_dir: ClusterDir, report: Report) -> None:
    """Warn if [backup] names a storage that lacks the history.  Raises like `check_storage_change`.

    A cluster that does not answer must still be repairable.
    """
    backup = cluster_dir.config.backup
    if backup.kind is None:
        return
    try:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
            found = await fetch_backups(cluster)
    except FlightmodeError as failure:
        if backup.second is not None:
            report(Caution(f"Skipping the check whether [backup] has the cluster's history. Cause: {failure.message}"))
        return
    if (warning := check_storage_change(found, name_storage(backup))) is not None:
        report(Caution(f"warning: {warning}"))
