"""The slots' WAL limit follows changes of the free disk space."""

from pathlib import Path

import pytest

from flightmode.postgres.datadir.free_space import is_wal_limit_outdated, slot_wal_limit_mb
from flightmode.postgres.settings import CONF


@pytest.mark.parametrize(("of_now", "outdated"), [(1.0, False), (2.0, True), (0.5, True)])
def test_a_limit_is_outdated_when_there_was_far_more_or_less_room(
    tmp_path: Path, of_now: float, outdated: bool
) -> None:
    limit_mb = int(slot_wal_limit_mb(tmp_path) * of_now)
    (tmp_path / CONF).write_text(f"max_slot_wal_keep_size = '{limit_mb}MB'\n")
    assert is_wal_limit_outdated(tmp_path) is outdated
