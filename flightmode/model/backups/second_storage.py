"""The report on the second storage of the backups."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypedDict

from flightmode.model.wal.restorable_wal import RestorableWal

SECOND_DUTY: Final = "second-storage"
"""The duty that publishes a `SecondStorageReport`."""

BackupsAnswer = Mapping[str, Any]
"""The JSON of GET /backups."""


class ListedBackup(TypedDict):
    """One entry of `backups` in the JSON of GET /backups."""

    label: str
    kind: str
    began_wall_s: float
    ended_wall_s: float
    database_bytes: int
    stored_bytes: int


def list_reported_backups(answer: BackupsAnswer | None) -> Sequence[ListedBackup]:
    """Return the usable backups in an answer, oldest first."""
    if answer is None:
        return ()
    backups: Sequence[ListedBackup] = answer.get("backups", ())
    return backups


@dataclass(frozen=True, slots=True)
class SecondStorageReport:
    """What the leader's steward has last seen in the second storage."""

    node: str
    wall_s: float
    place: str
    """Names the storage that this report is about."""
    since_wall_s: float = 0.0
    """When a steward first worked on that storage."""
    newest_backup: str | None = None
    """The label of the newest backup that it can restore alone.  None: it has none yet."""
    backup_wall_s: float | None = None
    """When that backup ended."""
    newest_wall_s: float | None = None
    """The newest moment that it can restore alone.  None: there is no backup yet."""
    complete_wall_s: float | None = None
    """When it last had all that the first storage had, with the older history.  None: never yet."""
    problem: str | None = None
    """Why the last attempt to copy failed."""
    archive_every_s: float = 60.0
    """How long a change may wait for its segment to end."""
    restorable: RestorableWal | None = None
    """How far it restores alone.  None: it does not answer."""
    takes_wal: bool | None = None
    """Whether the last round could store WAL there.  None: an older release reported."""
