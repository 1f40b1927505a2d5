"""Which backups may expire when some of them have damaged pages."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flightmode.backup.retention import fulls_to_keep
from flightmode.model.archive import Backup, BackupKind
from flightmode.model.lsn import NOWHERE

KINDS = {
    "F": (BackupKind.FULL, False),
    "i": (BackupKind.INCREMENTAL, False),
    "X": (BackupKind.FULL, True),
    "x": (BackupKind.INCREMENTAL, True),
}


def left(letters: str, keep_full: int) -> str:
    """Return the backups that remain after expiry.  `letters` has one for each, oldest first.

    Like pgBackRest, this counts all full backups, damaged or not.
    """
    backups = [
        Backup(str(at), KINDS[each][0], at, at, NOWHERE, NOWHERE, 1, 1, damaged=KINDS[each][1])
        for at, each in enumerate(letters)
    ]
    count = fulls_to_keep(backups, keep_full)
    fulls = [at for at, each in enumerate(letters) if each in "FX"]
    return letters if count is None or count >= len(fulls) else letters[fulls[-count] :]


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
    ],
)
def test_only_good_full_backups_count(before: str, after: str) -> None:
    assert left(before, 2) == after


@given(st.text("FiXx", max_size=12), st.integers(1, 4))
def test_the_wanted_number_of_good_full_backups_always_stays(letters: str, keep_full: int) -> None:
    assert left(letters, keep_full).count("F") >= min(keep_full, letters.count("F"))
