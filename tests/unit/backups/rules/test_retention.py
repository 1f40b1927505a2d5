"""Which backups may expire when some of them are damaged, abandoned or without their WAL."""

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flightmode.backups.rules.retention import expirable_backup_labels
from flightmode.backups.rules.schedule import BackupSchedule
from flightmode.model.backups.backup_archive import BackupKind, BaseBackup, LineageBranch
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch

LIVE = LineageBranch(TimelineHistory(3, (TimelineSwitch(1, Lsn(10)),)), until=Lsn(100))


def left(letters: str, keep_full: int, days: Sequence[float] = ()) -> str:
    """Return the backups that remain after expiry.  `letters` has one for each, oldest first.

    A capital is a full backup.  F and i are good, X and x damaged, A is abandoned, W waits for its
    WAL, and R is the last that passed a rehearsal.  One is planned each day, and `days` has when
    they began, if that differs.
    """
    backups, full = [], ""
    for at, each in enumerate(letters):
        full = str(at) if each.isupper() else full
        label = full if each.isupper() else f"{full}_{at}"
        kind = BackupKind.FULL if each.isupper() else BackupKind.INCREMENTAL
        stop, timeline = Lsn(101 if each == "W" else 50), 1 if each == "A" else 3
        day = days[at] if days else at
        backups.append(BaseBackup(label, kind, day, day, Lsn(40), stop, 1, 1, timeline, each in "Xx"))
    gone = expirable_backup_labels(backups, LIVE, BackupSchedule(1, 1, keep_full), str(letters.find("R")))
    return "".join(x for x, each in zip(letters, backups, strict=True) if each.full_backup_label not in gone)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", ""),
        ("FiFiF", "FiF"),
        ("FFFX", "FFFX"),
        ("FFFx", "FFFx"),
        ("FFXXXXXF", "FXXXXXF"),
        ("FFXXXXXFF", "FF"),
        ("FFFXxi", "FFXxi"),
        ("XXXi", "XXXi"),
        ("XXXF", "XXXF"),
        ("FAAA", "FAAA"),
        ("FAAAF", "FAAAF"),
        ("FAAAFF", "FF"),
        ("FFWW", "FFWW"),
        ("FRiFiFF", "RiFF"),
    ],
)
def test_only_good_full_backups_count(before: str, after: str) -> None:
    assert left(before, 2) == after


@pytest.mark.parametrize(
    ("days", "kept"),
    [
        ((0, 1, 2, 3, 4), 4),
        ((0, 1, 2, 3, 3.1, 3.2, 3.3, 3.4), 8),
        ((0, 1, 2, 3, 3.1, 3.2, 3.3, 4), 7),
        ((0, 0.1, 0.2, 0.3, 0.4), 5),
        ((0, 10, 20, 30, 40), 4),
        ((5, 6, 7, 8, 0), 5),
    ],
)
def test_unplanned_backups_do_not_shorten_the_period(days: Sequence[float], kept: int) -> None:
    assert left("F" * len(days), 4, days) == "F" * kept


@pytest.mark.slow
@given(st.text("FiXxAW", max_size=12), st.integers(1, 4))
def test_the_wanted_number_of_good_full_backups_always_stays(letters: str, keep_full: int) -> None:
    assert left(letters, keep_full).count("F") >= min(keep_full, letters.count("F"))
