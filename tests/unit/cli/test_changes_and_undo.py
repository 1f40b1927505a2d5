"""What `flightmode changes` prints, and how `flightmode undo` asks."""

import asyncio
import json
import os
from pathlib import Path

import pytest

from flightmode.cli.commands.changes import print_changes
from flightmode.cli.commands.undo import _ask_confirmation
from flightmode.errors import ChangesIncomplete
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.wal_transaction_summary import ObjectChange, ObjectLoss, TransactionId, TransactionSummary
from flightmode.parts.undo.changes.ranking import ChangesQuery
from flightmode.parts.undo.operations.find_wal_transactions import ChangesResult, UnreadWalPeriod

CHANGES = (
    ObjectChange("shop", "public.a", ObjectLoss.TRUNCATE),
    ObjectChange("shop", "public.b", None, 0, 1200, 3),
)
FOUND = [TransactionSummary(TransactionId(2, Lsn(0xAB8)), 1e9, CHANGES, whole=False)]


def test_each_change_has_a_line_below_the_id(capsys: pytest.CaptureFixture[str]) -> None:
    print_changes(ChangesResult(FOUND, [], None, 0), ChangesQuery(0), json=False)
    _, first, second, _ = (" ".join(each.split()) for each in capsys.readouterr().out.splitlines())
    assert first.startswith("2-AB8 2001-09-")
    assert first.endswith(" shop public.a TRUNCATE")
    assert second == "shop public.b at least 1,200 updated, 3 deleted"


def test_it_says_what_the_list_leaves_out(capsys: pytest.CaptureFixture[str]) -> None:
    print_changes(ChangesResult(FOUND, [], None, 0, 5000, ["public.cache"]), ChangesQuery(0), json=False)
    *_, more, unlogged, _ = capsys.readouterr().out.splitlines()
    assert more.startswith("5,000 transactions changed rows")
    assert unlogged.endswith("can't be seen or undone: public.cache")


def test_unread_wal_is_an_error_after_the_list(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(ChangesIncomplete, match="is not stored"):
        print_changes(
            ChangesResult(FOUND, [UnreadWalPeriod(1, 2, "it is not stored")], None, 0),
            ChangesQuery(0),
            json=True,
        )
    assert json.loads(capsys.readouterr().out)["transactions"][0]["id"] == "2-AB8"


@pytest.mark.parametrize("typed", ["y\n", "YES\n", "\n", "n\n", "yesterday\n", ""])
@pytest.mark.parametrize("is_pipe", [True, False])
def test_only_a_yes_confirms(typed: str, is_pipe: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    source, sink = os.pipe()
    os.write(sink, typed.encode())
    os.close(sink)
    (tmp_path / "typed").write_text(typed)
    with os.fdopen(source) as pipe, (tmp_path / "typed").open() as file:
        monkeypatch.setattr("sys.stdin", pipe if is_pipe else file)
        assert asyncio.run(_ask_confirmation()) == (typed in ("y\n", "YES\n"))
