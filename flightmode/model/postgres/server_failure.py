"""What keeps a local PostgreSQL from running.  `decide/damaged_data.py` judges whether the data is the cause."""

from dataclasses import dataclass
from enum import StrEnum


class FailureStage(StrEnum):
    """How far the server gets."""

    CONTROL_FILES = "control files"
    """It is not started, because pg_control or PG_VERSION is damaged or missing, or the data is marked as damaged."""
    POSTMASTER = "postmaster"
    """The postmaster exits by itself.  It sets up ports, memory, certificates and libraries."""
    RECOVERY = "recovery"
    """The process that replays the WAL fails, or another process panics."""
    WAL_GONE = "WAL gone"
    """It runs, but waits for WAL that it can't read here, and that the primary has removed."""
    COMMIT_STATUS = "commit status"
    """It runs as a standby, but pg_xact lacks commits that it has replayed."""


@dataclass(frozen=True, slots=True)
class ServerFailure:
    """One failure, in PostgreSQL's words if it has logged any."""

    stage: FailureStage
    message: str
    detail: str = ""
    sqlstate: str = ""
    """Empty if the user's own `log_line_prefix` lacks it."""
