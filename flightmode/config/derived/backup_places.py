"""Names the storages of [backup]."""

from flightmode.config.backup import Backup, BackupStorage


def name_storage(storage: BackupStorage) -> str:
    """Return a name that changes whenever the settings point to another place."""
    return f"{storage.kind}:{storage.endpoint}{storage.host}/{storage.bucket}{storage.path}"


def with_second_storage(backup: Backup) -> Backup | None:
    """Return the settings with the second storage in place of the first.  None: there is none."""
    if backup.second is None:
        return None
    return backup.model_copy(update={**dict(backup.second), "second": None})
