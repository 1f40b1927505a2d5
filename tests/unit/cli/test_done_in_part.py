"""`undo` and `restore --table` exit with 3 if something is missing."""

from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

import pytest
import typer

from flightmode.cli.commands import restore, undo
from flightmode.model.transaction import TransactionId
from flightmode.model.undo import TableRepair
from flightmode.operations.backups.restore import Wanted
from flightmode.parts.undo.operations.undo import Undo
from flightmode.postgres.restore.outcome import Missing, Outcome

WHOLE = Outcome("shop", ())
PART = Outcome("shop", (), missing=(Missing("view v", "its owner is gone", ""),))
ID = TransactionId.parse("1-AB8")
IN_PART = pytest.raises(typer.Exit, check=lambda ended: ended.exit_code == 3)


@pytest.mark.parametrize(
    ("done", "is_dry", "is_part"),
    [
        (Undo(ID, 0, "shop", [TableRepair("t", ("id",), 1)], WHOLE), False, False),
        (Undo(ID, 0, "shop", [TableRepair("t", ("id",), left_alone=1)]), False, True),
        (Undo(ID, 0, "shop", dropped=PART), False, True),
        (Undo(ID, 0, "shop", dropped=PART), True, False),
    ],
)
def test_undo(done: Undo, is_dry: bool, is_part: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("place", "check_configured", "this_machine", "restoring_on", "postgres_config"):
        monkeypatch.setattr(undo, name, Mock())
    monkeypatch.setattr(undo, "limit_to_postgres", nullcontext)
    monkeypatch.setattr(undo, "Undoing", lambda *_: Mock(undo=AsyncMock(return_value=done)))
    with IN_PART if is_part else nullcontext():
        undo.undo(str(ID), dry_run=is_dry)


@pytest.mark.parametrize("outcome", [WHOLE, PART])
def test_restore(outcome: Outcome) -> None:
    async def bring_back(_: Wanted, on_restored: Mock) -> list[Outcome]:
        on_restored(Mock(wall_s=0))
        return [outcome]

    with IN_PART if outcome is PART else nullcontext():
        restore._beside(Mock(bring_back=bring_back), Wanted(None, ("t",)), json=True)
