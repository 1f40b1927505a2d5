"""Renders the settings of a recovery, and reads its outcome from the server's log.  Pure."""

import re
from datetime import UTC, datetime
from typing import Final

from flightmode.errors import MomentUnreachable
from flightmode.model.backups.backup_archive import RecoveryTarget
from flightmode.postgres.restore.serve_restore_command import COMMAND
from flightmode.postgres.settings import RECOVERY_TARGETS

READABLE_LOG: Final = {
    "logging_collector": "off",
    "log_destination": "stderr",
    "log_min_messages": "warning",
    "log_error_verbosity": "default",
    "log_timezone": "UTC",
    "lc_messages": "C",
}
"""Makes the server write the log that this module reads, whatever the user has set."""

_RAN_OUT: Final = re.compile(
    "recovery ended before configured recovery target was reached"
    "|WAL ends before (end of online backup|consistent recovery point)"
    "|could not locate required checkpoint record"
    "|could not find redo location"
)
_TOO_NEW: Final = "requested recovery stop point is before consistent recovery point"
_SHUT_DOWN: Final = "LOG:  shutdown at recovery target"
_LAST_COMMIT: Final = re.compile(r"last completed transaction was at log time (.+)")


def recovery_settings(target: RecoveryTarget) -> dict[str, str]:
    """Return the settings of a recovery."""
    found = {
        "restore_command": COMMAND,
        "recovery_target_timeline": str(target.timeline),
        "recovery_target_action": "promote" if target.promotes else "shutdown",
        "recovery_min_apply_delay": "0",
        # The user's own commands would act on the user's own archive.
        "archive_cleanup_command": "",
        "recovery_end_command": "",
    }
    goal = _target_settings(target)
    # An adopted server may still name the target of an old restore.  PostgreSQL refuses to clear
    # one target after another is set, so the order matters.
    return found | {name: "" for name in RECOVERY_TARGETS if name not in goal} | goal


def _target_settings(target: RecoveryTarget) -> dict[str, str]:
    if target.before is not None:
        return {"recovery_target_lsn": str(target.before), "recovery_target_inclusive": "off"}
    if target.wall_s is not None:
        moment = datetime.fromtimestamp(target.wall_s, UTC).isoformat(" ")
        return {"recovery_target_time": moment, "recovery_target_inclusive": "on"}
    return {}


def has_run_out_of_wal(log: str) -> bool:
    """Whether the WAL ended too early.  Raises MomentUnreachable if the backup is too new."""
    if _TOO_NEW in log:
        raise MomentUnreachable("there is no backup from before that moment")
    return _RAN_OUT.search(log) is not None


def has_shut_down_at_target(log: str) -> bool:
    return _SHUT_DOWN in log


def last_commit_wall_s(log: str) -> float | None:
    """Return the time of the last replayed commit or rollback."""
    found = _LAST_COMMIT.search(log)
    return None if found is None else datetime.fromisoformat(found[1].strip()).timestamp()
