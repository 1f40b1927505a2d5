"""The steps of an undo: what it restores, whose rows it takes, and when it may write.

Mocks take the place of the servers.  tests/integration/test_undo.py has the real ones.
"""

import os
from collections.abc import Awaitable
from dataclasses import dataclass, replace
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock, Mock, create_autospec

import psycopg
import pytest

from flightmode.errors import FailedAfterRestore, PostgresError, RequestWrong
from flightmode.model.backups.undo_row_states import TableRepair, UndoRowState
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.wal_transaction_summary import ObjectLoss, TransactionId
from flightmode.operations.backups.restore_beside_cluster import NodeRestore
from flightmode.operations.backups.skip_later_ids import LaterIds
from flightmode.parts.undo.changes.waldump_parser import CommittedTransaction
from flightmode.parts.undo.operations import undo
from flightmode.parts.undo.operations.find_wal_transactions import FoundTransaction, PrimaryWal
from flightmode.parts.undo.operations.look_after_commit import AfterCommitLook
from flightmode.parts.undo.operations.undo import UndoOperation, UndoResult
from flightmode.parts.undo.repair import dropped_database, row_repair
from flightmode.parts.undo.repair.connect import UndoDatabase
from flightmode.parts.undo.repair.dropped_database import DroppedDatabase
from flightmode.parts.undo.repair.row_repair import RowRepair
from flightmode.parts.undo.repair.transaction_diff import TransactionDiff
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.postgres.restore.table_restore_outcome import SourceTable, TableRestoreOutcome
from flightmode.postgres.sql.templates import Statement, render_sql
from flightmode.postgres.wal.table_name_history import CatalogHistory, DestructiveEvent
from tests.unit.postgres.sample_node import CONFIG

COMMITTED = CommittedTransaction(
    [b"7", b"8", b"10"], b"0/500", b"2026-12-21 14:03:07", {(b"DELETE", b"5/16384"): 3}, [], False
)
ROWS = [TableRepair("public.orders", ("id",), deleted=3)]


@dataclass
class Steps:
    """Records the calls of one undo."""

    restoring: NodeRestore
    scratch: AsyncMock
    targets: list[Lsn]
    look_after: AsyncMock
    look_before: AsyncMock
    repair: Mock
    database: Mock
    events: list[DestructiveEvent]

    async def undo(self, *, yes: bool) -> UndoResult:
        room = self.scratch.room
        config = replace(CONFIG, socket_dir=room, uid=os.getuid(), gid=os.getgid())
        undoing = UndoOperation(config, self.restoring, (UndoRowState.UNTOUCHED,), AsyncMock(return_value=yes))
        return await undoing.undo(TransactionId(1, COMMITTED.lsn))


@pytest.fixture
def steps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Steps:
    async def with_room(work: Awaitable[object]) -> object:
        return await work

    scratch = AsyncMock(room=tmp_path / "restored", run_with_disk_guard=with_room)
    outcome = TableRestoreOutcome("shop", ())
    scratch.tables.plan.return_value.counters = ()
    scratch.tables.plan.return_value.expected = scratch.tables.apply.return_value = outcome

    async def start(restoring: NodeRestore, _: None, before: Lsn) -> None:
        made.targets.append(before)
        if isinstance(restoring.look_ahead, AfterCommitLook):
            await restoring.look_ahead.export(())

    made = Steps(
        NodeRestore(Mock(), Mock(), scratch, Mock()),
        scratch,
        [],
        AsyncMock(),
        AsyncMock(return_value=TransactionDiff([Mock()], [], [], [])),
        create_autospec(RowRepair, instance=True),
        create_autospec(DroppedDatabase, instance=True),
        [],
    )
    made.repair.preview.return_value, made.repair.apply.return_value = ROWS, (ROWS, 11)
    made.repair.find_reset_sequences.return_value = []
    wal = AsyncMock()
    wal.find_transaction.return_value = FoundTransaction(COMMITTED, made.events, CatalogHistory(15), Lsn(0))
    monkeypatch.setattr(PrimaryWal, "open", AsyncMock(return_value=wal))
    monkeypatch.setattr(UndoDatabase, "query_catalogs", AsyncMock(return_value=[("shop",)]))
    home = UndoDatabase(replace(CONFIG, socket_dir=tmp_path), "postgres")
    monkeypatch.setattr(UndoOperation, "_live_default_database", AsyncMock(return_value=home))
    monkeypatch.setattr(NodeRestore, "start_scratch_server", start)
    monkeypatch.setattr(NodeRestore, "find_later_ids", AsyncMock(return_value=create_autospec(LaterIds, instance=True)))
    monkeypatch.setattr(undo, "list_needed_files", AsyncMock())
    monkeypatch.setattr(undo, "export_after_state", made.look_after)
    monkeypatch.setattr(undo, "diff_with_before_state", made.look_before)
    monkeypatch.setattr(undo, "dump_definitions", AsyncMock(return_value=[]))
    monkeypatch.setattr(undo, "RowRepair", Mock(return_value=made.repair))
    monkeypatch.setattr(undo, "DroppedDatabase", Mock(return_value=made.database))
    return made


async def test_it_compares_both_sides_of_the_commit_and_includes_subtransactions(
    steps: Steps,
) -> None:
    await steps.undo(yes=False)
    assert steps.targets == [0x500]
    assert steps.look_after.call_args.args[2:] == ({7, 8, 10}, {16384})


@pytest.mark.parametrize("yes", [False, True])
async def test_rows_go_back_only_after_a_yes(steps: Steps, yes: bool) -> None:
    done = await steps.undo(yes=yes)
    assert (done.rows, done.applied, steps.repair.apply.await_count) == (ROWS, yes, int(yes))


@pytest.mark.parametrize("yes", [False, True])
async def test_a_table_comes_back_only_after_a_yes(steps: Steps, yes: bool) -> None:
    steps.look_before.return_value = TransactionDiff([], [SourceTable("shop", "public", "t", "app")], [], [])
    done = await steps.undo(yes=yes)
    assert (done.applied, steps.scratch.tables.apply.await_count) == (yes, int(yes))


@pytest.mark.parametrize("yes", [False, True])
async def test_a_database_comes_back_from_before_its_drop_only_after_a_yes(steps: Steps, yes: bool) -> None:
    steps.events.append(DestructiveEvent(ObjectLoss.DROP_DATABASE, 0, 5, Lsn(0x400)))
    done = await steps.undo(yes=yes)
    assert steps.targets == [0x400]
    assert (done.applied, steps.database.restore_into_cluster.await_count) == (yes, int(yes))


@pytest.mark.slow
async def test_a_failed_clean_up_after_the_commit_invites_no_retry(steps: Steps) -> None:
    steps.scratch.remove.side_effect = [None, PostgresError("it does not stop")]
    with pytest.raises(FailedAfterRestore, match=r"is done. Do not repeat.*it does not stop"):
        await steps.undo(yes=True)


@pytest.mark.parametrize("error", [PostgresError, RequestWrong])
async def test_a_table_that_is_back_is_never_reported_as_unchanged(
    steps: Steps, monkeypatch: pytest.MonkeyPatch, error: type[Exception]
) -> None:
    steps.look_before.return_value = TransactionDiff([], [SourceTable("shop", "public", "t", "app")], [], [])
    monkeypatch.setattr(undo, "dump_definitions", AsyncMock(side_effect=error("no dump")))
    with pytest.raises(FailedAfterRestore, match=r"is done.*What failed: no dump$"):
        await steps.undo(yes=True)


@pytest.mark.slow_but_first
@pytest.mark.parametrize("clean_up_fails", [False, True])
async def test_a_commit_without_an_answer_invites_no_retry(
    steps: Steps, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, clean_up_fails: bool
) -> None:
    restorer = AsyncMock()
    restorer.session.query.side_effect = [None, psycopg.OperationalError("gone")]
    opening = MagicMock()
    opening.return_value.__aenter__.return_value = restorer
    monkeypatch.setattr(row_repair, "open_restorer", opening)
    monkeypatch.setattr(row_repair, "hide_not_valid_constraints", MagicMock())
    monkeypatch.setattr(row_repair, "shape", AsyncMock())
    monkeypatch.setattr(row_repair, "advance_sequences", AsyncMock())
    steps.repair.apply.side_effect = RowRepair(Mock(), tmp_path, ()).apply
    steps.scratch.remove.side_effect = [None, PostgresError("it does not stop") if clean_up_fails else None]
    with pytest.raises(FailedAfterRestore) as raised:
        await steps.undo(yes=True)
    assert raised.value.message == (
        "the undo has changed either everything or nothing. "
        "Do not repeat the command before you have looked at the data. What failed: the commit was not confirmed: gone"
    ) + (". The clean-up failed too: it does not stop" if clean_up_fails else "")


@pytest.mark.parametrize(
    ("failing", "error", "text"),
    [
        ("LIMIT -1", PostgresError, "still gone"),
        ("RENAME TO", FailedAfterRestore, "or still missing.* What failed: gone. The clean-up failed too: still gone"),
    ],
)
async def test_a_database_may_be_retried_only_until_it_gets_its_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failing: str, error: type[Exception], text: str
) -> None:
    server_is_gone = False

    async def query_catalogs(_: UndoDatabase, *statements: Statement) -> list[tuple[int]]:
        nonlocal server_is_gone
        if server_is_gone:
            raise PostgresError("still gone")
        if any(failing in render_sql(statement) for statement in statements):
            server_is_gone = True
            raise PostgresError("gone")
        return [(100,)]

    monkeypatch.setattr(UndoDatabase, "query_catalogs", query_catalogs)
    monkeypatch.setattr(DroppedDatabase, "_create_empty", AsyncMock())
    monkeypatch.setattr(DroppedDatabase, "refuse_if_exists", AsyncMock())
    monkeypatch.setattr(dropped_database, "TableRestore", Mock(return_value=AsyncMock()))
    monkeypatch.setattr(dropped_database, "count_table_rows", AsyncMock())
    monkeypatch.setattr(dropped_database, "_analyze_database", AsyncMock(return_value=[]))
    server = UndoDatabase(CONFIG, "postgres")
    with pytest.raises(error, match=text), PointOfNoReturn() as point:
        await DroppedDatabase("shop", server, server).restore_into_cluster(tmp_path, {}, point)
