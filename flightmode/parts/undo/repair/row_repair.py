"""Compares the rows of a transaction with the cluster's, and puts them back in one transaction."""

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import psycopg

from flightmode.errors import FlightmodeError, PostgresError, UndoBlocked, UndoRefused
from flightmode.model.backups.undo_row_states import TableRepair, UndoRowExample, UndoRowState, UserTrigger
from flightmode.parts.undo.repair import repair_sql
from flightmode.parts.undo.repair import table_structure as shape
from flightmode.parts.undo.repair.advance_sequences import OldSequence, advance_sequences, find_lagging_sequences
from flightmode.parts.undo.repair.connect import UndoDatabase
from flightmode.parts.undo.repair.repair_sql import ORPHANS, UndoTablePart
from flightmode.parts.undo.repair.row_images import ORIGINS, REPAIRED, RowImages
from flightmode.parts.undo.repair.table_structure import ForeignKey, TableStructure, UndoRelation
from flightmode.path_exists import path_exists
from flightmode.postgres.restore.choose_executing_role import StatementRights
from flightmode.postgres.restore.large_objects import LargeObjects, create_large_objects
from flightmode.postgres.restore.not_valid_constraints import hide_not_valid_constraints
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.postgres.restore.unprivileged_session import CHECK_AT_ONCE, Restorer, open_restorer
from flightmode.postgres.restore.user_code_privilege_guard import RightsRefused
from flightmode.postgres.sql.row_transfer_session import READING_TEXT

_OWN_XID: Final = "SELECT pg_current_xact_id()::xid::text::bigint"
_READING_FILES: Final = READING_TEXT | {"lc_monetary": "C"}
"""The other settings are the database's own, because a load checks the user's domains."""

Work = Callable[[Restorer], Awaitable[None]]
Transact = Callable[[Work], Awaitable[None]]
"""Runs some work in a transaction, and commits it."""


@dataclass(frozen=True, slots=True)
class ChangedTable:
    """A table whose rows the transaction changed, as it was then."""

    images: RowImages
    shape: TableStructure


def find_current_table(table: UndoRelation, today: dict[int, UndoRelation]) -> UndoRelation:
    """Find a table again, also if it was renamed, or dropped and restored.  Raises UndoRefused."""
    named = (each for each in today.values() if each.label == table.label)
    found = today.get(table.oid) or next(named, None)
    if found is None:
        raise UndoRefused(f"the table {table.label} was dropped since. Undo that first")
    if found.root != found.oid:
        raise UndoRefused(f"the table {table.label} has become a partition since")
    return found


def refuse_changed_columns(table: UndoRelation, then: TableStructure, now: TableStructure) -> None:
    """Raise UndoRefused if a column was added, dropped, renamed or given another type."""
    different = sorted({name for name, _ in then.types.items() ^ now.types.items()})
    if different:
        raise UndoRefused(f"columns of {table.label} have changed since: {', '.join(different)}")


@dataclass(slots=True)
class RowRepair:
    """The rows of one undo.  Its methods raise UndoRefused, UndoBlocked and PostgresError."""

    live: UndoDatabase
    kept: Path
    """Gets the rows that are overwritten, and those that are left alone."""
    chosen: Sequence[UndoRowState]
    lock_tries: int = 30
    """A try takes a second."""
    tables: list[ChangedTable] = field(default_factory=list)
    earlier: Sequence[Path] = ()
    """The directories with the keys that earlier undos of this transaction have repaired."""
    counters: Sequence[OldSequence] = ()
    orphans: Mapping[tuple[int, str], Path] = field(default_factory=dict)
    large: LargeObjects | None = None
    """These three are as in `TransactionDiff`."""
    undos_since: Sequence[Path] = ()
    """The directories of all undos since this transaction."""

    async def preview(self) -> list[TableRepair]:
        """Say what `apply` would do.  It blocks no client, and checks no constraint."""
        parts = await self._build_table_parts(await shape.read_relations(self.live))
        async with self._begin_transaction() as restorer, hide_not_valid_constraints(restorer):
            await _load_temp_tables(restorer, parts)
            return [await self._compare_table(restorer, each) for each in parts]

    async def find_reset_sequences(self) -> list[str]:
        """Name the sequences that the transaction has set back, and that are still behind."""
        if not any(each.was_restarted for each in self.counters):
            return []
        async with self._begin_transaction() as restorer:
            return await find_lagging_sequences(restorer, self.counters)

    async def apply(self, point: PointOfNoReturn, transact: Transact | None = None) -> tuple[list[TableRepair], int]:
        """Put the rows back.  Return what it did, and its own xid.

        The commit is recorded in `point` before it is sent.  If `transact` is given, it must record the commit.
        """
        today = await shape.read_relations(self.live)
        parts, keys = (await self._build_table_parts(today), await shape.read_foreign_keys(self.live, today))
        roots = {each.today.oid for each in parts}
        triggers = await shape.read_triggers(self.live, today, roots)
        done = list[tuple[list[TableRepair], int]]()

        async def work(restorer: Restorer) -> None:
            try:
                await _load_temp_tables(restorer, parts)
                await restorer.run_privileged(*repair_sql.lock_tables(parts, self.lock_tries) if parts else ())
                rows = [await self._compare_table(restorer, each) for each in parts]
                # The transaction includes what its triggers and cascades did, so none may fire.
                await restorer.run_privileged(*map(repair_sql.toggle_trigger, triggers))
                async with hide_not_valid_constraints(restorer, roots):
                    await self._create_large_objects(restorer)
                    counts = [await self._replace_rows(restorer, each) for each in parts]
                await restorer.run_privileged(*(repair_sql.toggle_trigger(e, back=True) for e in triggers))
                for key in keys:
                    await self._check_foreign_key(restorer, key, parts)
                for part in parts:
                    await restorer.query_with_rights(part.rights, repair_sql.verify_repair(part))
                await advance_sequences(restorer, self.counters, parts)
                rows = [replace(e, recomputed=n) for e, n in zip(rows, counts, strict=True)]
                done.append((rows, await restorer.session.query_value(_OWN_XID)))
            except psycopg.Error as error:
                raise _translate_error(error) from None

        if transact is None:
            await self._run_in_transaction(work, point)
        else:
            await transact(work)
        return done[0]

    @asynccontextmanager
    async def _begin_transaction(self) -> AsyncIterator[Restorer]:
        try:
            async with open_restorer(self.live.config, self.live.name) as restorer:
                await restorer.session.query("SET lock_timeout = '30s'", "BEGIN", CHECK_AT_ONCE)
                yield restorer
        except psycopg.Error as error:
            raise _translate_error(error) from None

    async def _run_in_transaction(self, work: Work, point: PointOfNoReturn) -> None:
        with point.watch_transaction():
            async with self._begin_transaction() as restorer:
                async with hide_not_valid_constraints(restorer):
                    await work(restorer)
                await restorer.drop_all_rights()
                point.change = "the undo has changed either everything or nothing"
                try:
                    await restorer.session.query("COMMIT")
                except psycopg.Error as error:
                    raise PostgresError(f"the commit was not confirmed: {error}") from None

    async def _compare_table(self, restorer: Restorer, part: UndoTablePart) -> TableRepair:
        ((line,),) = await restorer.query_with_rights(part.rights, *repair_sql.compare_rows(part))
        await restorer.run_privileged(repair_sql.save_skipped_rows(part, self.kept))
        return _parse_table_repair(part, line)

    async def _create_large_objects(self, restorer: Restorer) -> None:
        if self.large is None:
            return
        await create_large_objects(restorer, self.large)
        for grant in self.large.grants:
            # A role that was dropped needs no access.
            with suppress(psycopg.errors.UndefinedObject):
                async with restorer.session.link.transaction():
                    await restorer.run_privileged(grant)

    async def _replace_rows(self, restorer: Restorer, part: UndoTablePart) -> int:
        """Return how many rows have got another generated value than they had."""
        await restorer.query_with_rights(part.rights, *repair_sql.delete_chosen_rows(part))
        async with restorer.use_rights(part.rights, {}) as session:
            await session.query(repair_sql.insert_old_rows(part))
        ((recomputed,),) = await restorer.query_with_rights(part.rights, *repair_sql.count_recomputed_rows(part))
        await restorer.query_with_rights(part.rights, repair_sql.list_origins(part))
        await restorer.run_privileged(*repair_sql.save_overwritten_rows(part, self.kept))
        return int(recomputed)

    async def _check_foreign_key(self, restorer: Restorer, key: ForeignKey, parts: Sequence[UndoTablePart]) -> None:
        file = self.orphans.get((key.child.oid, key.name))
        is_new = file is None and not key.is_valid
        if not (checks := [*repair_sql.check_foreign_key(key, parts, is_new=is_new)]):
            return
        await restorer.session.query(f"CREATE TABLE {ORPHANS} (value text)")
        if file is not None:
            await restorer.copy_from_file(ORPHANS, file)
        rights = StatementRights(reads=(key.child.quoted_name, key.parent.quoted_name), uses_temp=True)
        await restorer.query_with_rights(rights, *checks, f"DROP TABLE {ORPHANS}")

    async def _build_table_parts(self, today: dict[int, UndoRelation]) -> list[UndoTablePart]:
        parts = []
        for each in self.tables:
            table, key = find_current_table(each.images.table, today), each.images.key
            now = await shape.read_table_structure(self.live, table)
            refuse_changed_columns(table, each.shape, now)
            if key is not None and key not in now.keys:
                raise UndoRefused(f"the key of {table.label} has changed since")
            name = f"{each.images.table.oid}.{REPAIRED}"
            earlier = [one / name for one in self.earlier if path_exists(one / name)]
            known = dict(each.shape.triggers)
            hooks = [UserTrigger(name, after, name not in known) for name, after in now.triggers]
            origins = [path for undo in self.undos_since for path in undo.glob(f"{table.oid}.{ORIGINS}")]
            parts.append(UndoTablePart(each.images, table, self.chosen, earlier, tuple(hooks), origins))
        return parts


async def _load_temp_tables(restorer: Restorer, parts: Sequence[UndoTablePart]) -> None:
    for part in parts:
        await restorer.query_with_rights(part.rights, *repair_sql.create_input_tables(part))
        async with restorer.use_rights(part.rights, _READING_FILES):
            for table, file in repair_sql.list_input_files(part):
                await restorer.copy_from_file(table, file)
        await restorer.query_with_rights(part.rights, *repair_sql.drop_unchanged_rows(part))


def _translate_error(error: psycopg.Error) -> FlightmodeError:
    message = error.diag.message_primary or str(error)
    if isinstance(error, psycopg.errors.LockNotAvailable | psycopg.errors.DeadlockDetected):
        text = "another transaction keeps a table locked"
        return UndoBlocked(f"{text}. Look for it in pg_stat_activity, end it, and try again", changed_nothing=True)
    if isinstance(error, psycopg.errors.RaiseException | RightsRefused):
        return UndoRefused(message)
    if isinstance(error, psycopg.OperationalError):
        return PostgresError(message, changed_nothing=True)
    detail = f". {error.diag.message_detail}" if error.diag.message_detail else ""
    return UndoRefused(f"the old rows do not fit today's table: {message}{detail}")


def _parse_table_repair(part: UndoTablePart, line: dict[str, Any]) -> TableRepair:
    causes, others = Counter[str](), Counter[UndoRowState]()
    counts = line["counts"] or ()
    for each in counts:
        if each["state"] in part.chosen:
            causes[each["cause"]] += each["rows"]
        else:
            others[UndoRowState(each["state"])] += each["rows"]
    examples = [UndoRowExample(**each | {"state": UndoRowState(each["state"])}) for each in line["examples"] or ()]
    again = (e["rows"] for e in counts if e["is_written_again"] and e["state"] not in part.chosen)
    return TableRepair(
        table=part.today.label,
        key=part.images.key.columns if part.images.key else (),
        updated=causes["updated"],
        deleted=causes["deleted"],
        inserted=causes["inserted"],
        already_back=others[UndoRowState.BACK],
        left_alone=others[UndoRowState.MERGEABLE] + others[UndoRowState.CONFLICT],
        mergeable=others[UndoRowState.MERGEABLE],
        found_back=sum(e["rows"] for e in counts if e["state"] == UndoRowState.BACK and not e["is_known"]),
        overwritten=sum(
            e["rows"] for e in counts if UndoRowState.CONFLICT in part.chosen and e["state"] == UndoRowState.CONFLICT
        ),
        written_again=sum(again),
        triggers=part.triggers,
        examples=tuple(each for each in examples if each.state in part.chosen),
        left_alone_examples=tuple(each for each in examples if each.state not in part.chosen),
    )
