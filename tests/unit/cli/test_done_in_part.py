"""`undo` and `restore --table` exit with 3 if something is missing."""

from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

import pytest
import typer

from flightmode.cli.commands import restore, undo
from flightmode.model.backups.undo_row_states import TableRepair
from flightmode.model.wal.wal_transaction_summary import TransactionId
from flightmode.operations.backups.restore_beside_cluster import RestoreTarget
from flightmode.parts.undo.operations.undo import UndoResult
from flightmode.postgres.restore.table_restore_outcome import TableRestoreOutcome, UnrestoredObject

WHOLE = TableRestoreOutcome("shop", ())
PART = TableRestoreOutcome("shop", (), missing=(UnrestoredObject("view v", "its owner is gone", ""),))
ID = TransactionId.parse("1-AB8")
IN_PART = pytest.raises(typer.Exit, check=lambda ended: ended.exit_code == 3)


@pytest.mark.parametrize(
    ("done", "is_dry", "is_part"),
    [
        (UndoResult(ID, 0, "shop", [TableRepair("t", ("id",), 1)], WHOLE), False, False),
        (UndoResult(ID, 0, "shop", [TableRepair("t", ("id",), left_alone=1)]), False, True),
        (UndoResult(ID, 0, "shop", dropped=PART), False, True),
        (UndoResult(ID, 0, "shop", dropped=PART), True, False),
    ],
)
def test_undo(done: UndoResult, is_dry: bool, is_part: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in (
        "load_cluster_dir",
        "require_backups_configured",
        "local_node_name",
        "build_locked_restore",
        "postgres_config",
    ):
        monkeypatch.setattr(undo, name, Mock())
    monkeypatch.setattr(undo, "act_as_postgres_user", nullcontext)
    monkeypatch.setattr(undo, "UndoOperation", lambda *_: Mock(undo=AsyncMock(return_value=done)))
    with IN_PART if is_part else nullcontext():
        undo.undo(str(ID), dry_run=is_dry)


@pytest.mark.parametrize("outcome", [WHOLE, PART])
def test_restore(outcome: TableRestoreOutcome) -> None:
    async def restore_tables(_: RestoreTarget, on_restored: Mock) -> list[TableRestoreOutcome]:
        on_restored(Mock(wall_s=0, used_witness=False))
        return [outcome]

    with IN_PART if outcome is PART else nullcontext():
        restore._restore_beside_cluster(Mock(restore_tables=restore_tables), RestoreTarget(None, ("t",)), json=True)
