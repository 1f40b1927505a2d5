"""What `restore` says about the copy that it leaves beside the cluster."""

import shlex
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.cli.commands import restore
from flightmode.errors import PostgresError
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG

PSQL = ("/usr/lib/postgresql/15/bin/psql", "-h", "/var/lib/flightmode/data.restored", "-p", "5432", "dbname=a b=c")


@pytest.mark.usefixtures("wrapping")
@pytest.mark.parametrize(
    ("config", "node", "options"),
    [(DEFAULT_CONFIG, None, ""), (Path("/my demo/a.toml"), "fra", " --node fra --config '/my demo/a.toml'")],
)
def test_both_commands_can_be_copied(
    config: Path, node: str | None, options: str, capsys: pytest.CaptureFixture[str]
) -> None:
    restore._print_how_to_use_copy(Mock(psql_command=lambda: PSQL), config, node)
    shown = capsys.readouterr().out
    assert f" {shlex.join(PSQL)}\n" in shown
    assert shown.endswith(f" flightmode restore --remove{options}\n")


def test_only_a_copy_that_is_gone_counts_as_deleted(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (room := tmp_path / "data.restored").mkdir()
    with pytest.raises(PostgresError, match="could not be deleted"):
        restore._remove_copy(Mock(room=room, remove=AsyncMock()))
    restore._remove_copy(Mock(room=room, remove=AsyncMock(side_effect=room.rmdir)))
    assert capsys.readouterr().err == f"deleted the restored copy in {room}\n"
    restore._remove_copy(Mock(room=room, remove=AsyncMock()))
    assert capsys.readouterr().err == "this node has no restored copy\n"
