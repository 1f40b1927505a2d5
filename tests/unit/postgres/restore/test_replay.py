"""The settings of a recovery, and what its log says."""

import pytest

from flightmode.errors import MomentUnreachable
from flightmode.model.backups.backup_archive import RecoveryTarget
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.restore.recovery_target import has_run_out_of_wal, last_commit_wall_s, recovery_settings

LOG = """\
LOG:  redo done at 0/1400110 system usage: CPU: user: 0.00 s, system: 0.00 s, elapsed: 0.31 s
LOG:  last completed transaction was at log time 1970-01-02 00:00:01.25+00
"""


def goal(target: RecoveryTarget) -> list[tuple[str, str]]:
    """Return the targets in their order, without those that are cleared before the first."""
    found = recovery_settings(target)
    assert found.pop("recovery_target_timeline") == "7"
    assert found.pop("recovery_target_action") == "promote"
    targets = [(name[15:], value) for name, value in found.items() if "target" in name]
    assert {"", "_lsn", "_name", "_time", "_xid"} <= dict(targets).keys()
    return targets[sum(not value for _, value in targets) :]


def test_a_time_includes_its_commit_and_an_lsn_excludes_its_record() -> None:
    at = "1970-01-02 00:00:01.000001+00:00"
    assert goal(RecoveryTarget(7, 86401.000001)) == [("_time", at), ("_inclusive", "on")]
    assert goal(RecoveryTarget(7, before=Lsn(255))) == [("_lsn", "0/FF"), ("_inclusive", "off")]
    assert goal(RecoveryTarget(7)) == []


def test_the_log_names_the_last_commit() -> None:
    assert last_commit_wall_s(LOG) == 86401.25
    assert last_commit_wall_s("LOG:  redo is not required") is None


@pytest.mark.parametrize(
    ("fatal", "expected"),
    [
        ("recovery ended before configured recovery target was reached", True),
        ("WAL ends before end of online backup", True),
        ("could not locate required checkpoint record at 0/800060", True),
        ("could not write to file: No space left on device", False),
    ],
)
def test_only_missing_wal_counts_as_running_out(fatal: str, expected: bool) -> None:
    assert has_run_out_of_wal(f"{LOG}FATAL:  {fatal}") is expected


def test_a_backup_that_ends_after_the_moment_is_refused() -> None:
    with pytest.raises(MomentUnreachable, match="no backup from before"):
        has_run_out_of_wal("FATAL:  requested recovery stop point is before consistent recovery point")
