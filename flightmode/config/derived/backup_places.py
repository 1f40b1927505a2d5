"""Names the storages of [backup].  It needs no pydantic, because the steward's settings are plain objects."""

from copy import copy
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flightmode.config.backup import Backup, BackupStorage


def name_storage(storage: "BackupStorage") -> str:
    """Return a name that changes whenever the settings point to another place."""
    return f"{storage.kind}:{storage.endpoint}{storage.host}/{storage.bucket}{storage.path}"


def with_second_storage(backup: "Backup") -> "Backup | None":
    """Return the settings with the second storage in place of the first.  None: there is none."""
    if backup.second is None:
        return None
    found = copy(backup)
    vars(found).update(vars(backup.second), second=None)
    return found
