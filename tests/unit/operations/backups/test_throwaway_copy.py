"""The local copy of an undo must not share a file with the restored data."""

from pathlib import Path

import pytest

from flightmode.parts.undo.repair.throwaway_copy import find_copy_obstacle
from flightmode.postgres.restore.scratch_server import ScratchServer
from tests.unit.postgres.sample_node import CONFIG


@pytest.mark.parametrize(("place", "is_shared"), [("restored/data.spaces/16400", False), ("space", True)])
def test_a_tablespace_outside_the_restored_directory_prevents_a_copy(
    tmp_path: Path, place: str, is_shared: bool
) -> None:
    scratch = ScratchServer(CONFIG, tmp_path / "restored")
    (scratch.data_dir / "pg_tblspc").mkdir(parents=True)
    (scratch.data_dir / "pg_tblspc/16400").symlink_to(tmp_path / place)
    assert ("tablespace" in (find_copy_obstacle(scratch, 0) or "")) == is_shared
