"""The steps of an undo: what it restores, whose rows it takes, and when it may write.

Mocks take the place of the servers.  tests/integration/test_undo.py has the real ones.
"""

import os
from collections.abc import Awaitable
from dataclasses import dataclass, replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock, call, create_autospec

import pytest

from flightmode.model.lsn import Lsn
from flightmode.model.transaction import Loss, TransactionId
from flightmode.model.undo import State, TableRepair
from flightmode.parts.undo.changes.catalogs import Catalogs, Event
from flightmode.parts.undo.changes.tally import Committed
from flightmode.parts.undo.operations import undo
from flightmode.parts.undo.operations.changes import Found, Wal
from flightmode.parts.undo.operations.undo import Undo, Undoing
from flightmode.parts.undo.repair.connect import Database
from flightmode.parts.undo.repair.database import DroppedDatabase
from flightmode.parts.undo.repair.difference import Difference
from flightmode.parts.undo.repair.repair import Repair
from flightmode.postgres.restore.outcome import Outcome, Table
from tests.unit.postgres.sample_node import CONFIG

COMMITTED = Committed(
    [b"7", b"8", b"10"], b"0/500", b"2026-12-21 14:03:07", {(b"DELETE", b"5/16384"): 3}, [], False
)
ROWS = [TableRepair("public.orders", ("id",), deleted=3)]


@dataclass
class Steps:
    """Records the calls of one undo."""

    restoring: Mock
    look_after: AsyncMock
    look_before: AsyncMock
    repair: Mock
    database: Mock
    events: list[Event]

    async def undo(self, *, yes: bool) -> Undo:
        room = self.restoring.scratch.room
        config = replace(CONFIG, socket_dir=room, uid=os.getuid(), gid=os.getgid())
        undoing = Undoing(config, self.restoring, (State.UNTOUCHED,), AsyncMock(return_value=yes))
        return await undoing.undo(TransactionId(1, COMMITTED.lsn))


@pytest.fixture
def steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Steps:
    async def with_room(work: Awaitable[object]) -> object:
        return await work

    scratch = AsyncMock(room=tmp_path / "restored", with_room=with_room)
    outcome = Outcome("shop", ())
    scratch.tables.plan.return_value.expected = scratch.tables.apply.return_value = outcome
    made = Steps(
        Mock(bring_up=AsyncMock(), scratch=scratch),
        AsyncMock(),
        AsyncMock(return_value=Difference([Mock()], [], [], [])),
        create_autospec(Repair, instance=True),
        create_autospec(DroppedDatabase, instance=True),
        [],
    )
    made.repair.preview.return_value, made.repair.apply.return_value = ROWS, (ROWS, 11)
    made.repair.find_restarted.return_value = []
    wal = AsyncMock()
    wal.find.return_value = Found(COMMITTED, made.events, Catalogs(15))
    monkeypatch.setattr(Wal, "open", AsyncMock(return_value=wal))
    monkeypatch.setattr(Database, "ask", AsyncMock(return_value=[("shop",)]))
    home = Database(replace(CONFIG, socket_dir=tmp_path), "postgres")
    monkeypatch.setattr(Undoing, "_home", AsyncMock(return_value=home))
    monkeypatch.setattr(undo, "look_after", made.look_after)
    monkeypatch.setattr(undo, "look_before", made.look_before)
    monkeypatch.setattr(undo, "definitions_of", AsyncMock(return_value=[]))
    monkeypatch.setattr(undo, "Repair", Mock(return_value=made.repair))
    monkeypatch.setattr(undo, "DroppedDatabase", Mock(return_value=made.database))
    return made


async def test_it_compares_both_sides_of_the_commit_and_includes_subtransactions(
    steps: Steps,
) -> None:
    await steps.undo(yes=False)
    assert steps.restoring.bring_up.await_args_list == [call(None, 0x501), call(None, 0x500)]
    assert steps.look_after.call_args.args[2:] == ({7, 8, 10}, {16384})


@pytest.mark.parametrize("yes", [False, True])
async def test_rows_go_back_only_after_a_yes(steps: Steps, yes: bool) -> None:
    done = await steps.undo(yes=yes)
    assert (done.rows, done.applied, steps.repair.apply.await_count) == (ROWS, yes, int(yes))


@pytest.mark.parametrize("yes", [False, True])
async def test_a_table_comes_back_only_after_a_yes(steps: Steps, yes: bool) -> None:
    steps.look_before.return_value = Difference([], [Table("shop", "public", "t", "app")], [], [])
    done = await steps.undo(yes=yes)
    assert (done.applied, steps.restoring.scratch.tables.apply.await_count) == (yes, int(yes))


@pytest.mark.parametrize("yes", [False, True])
async def test_a_database_comes_back_from_before_its_drop_only_after_a_yes(
    steps: Steps, yes: bool
) -> None:
    steps.events.append(Event(Loss.DROP_DATABASE, 0, 5, Lsn(0x400)))
    done = await steps.undo(yes=yes)
    steps.restoring.bring_up.assert_awaited_once_with(None, 0x400)
    assert (done.applied, steps.database.bring_back.await_count) == (yes, int(yes))
