"""Carries out a plan in one transaction of the cluster."""

import re
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import psycopg

from flightmode.errors import PostgresError, RequestWrong
from flightmode.model.text.plural import format_count
from flightmode.postgres.restore.choose_executing_role import StatementRights
from flightmode.postgres.restore.large_objects import create_large_objects
from flightmode.postgres.restore.not_valid_constraints import hide_not_valid_constraints
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.postgres.restore.table_restore_outcome import TableRestoreOutcome
from flightmode.postgres.restore.tables.advance_sequences import advance_sequence
from flightmode.postgres.restore.tables.choose_role_per_entry import OWNER, may_run_domain_check
from flightmode.postgres.restore.tables.copy_rows import (
    RowLoad,
    RowsDiffer,
    copy_rows,
    copy_view_rows,
    list_publications,
)
from flightmode.postgres.restore.tables.plan import BESIDE, TableRestorePlan
from flightmode.postgres.restore.tables.plan_data_only_copies import TableCopy
from flightmode.postgres.restore.tables.reattach_partitions import attach_over_default
from flightmode.postgres.restore.tables.step_tracker import StepTracker, TableRestoreStep
from flightmode.postgres.restore.tables.verify_restored_privileges import plan_schema_grants, revoke_default_privileges
from flightmode.postgres.restore.unprivileged_session import CHECK_AT_ONCE, Restorer
from flightmode.postgres.restore.user_code_privilege_guard import RightsRefused
from flightmode.postgres.settings import SUPERUSER
from flightmode.postgres.sql.row_transfer_session import EXACT_TEXT, READING_TEXT, DataSession, describe_error

Hook = Callable[[Restorer], Awaitable[None]]
"""Runs more statements in the transaction of a restore."""

_LOCK_WAIT: Final = "SET LOCAL lock_timeout = '10s'"
"""Clients queue behind a statement that waits for a lock on their table."""
_READING_SQL: Final = READING_TEXT | {name: EXACT_TEXT[name] for name in ("search_path", "standard_conforming_strings")}
"""What it takes to read the statements of pg_dump."""
_BY_GRANTOR: Final = re.compile(
    r'SET SESSION AUTHORIZATION ((?:"[^"]*"|[^";])+);(.*)RESET SESSION AUTHORIZATION;', re.DOTALL
)


async def apply_plan(
    plan: TableRestorePlan, old: DataSession, restorer: Restorer, room: Path, then: Hook | None, point: PointOfNoReturn
) -> TableRestoreOutcome:
    """Run the plan, commit it, and record the commit in `point`.  See `TableRestore.apply`."""
    work, today = _PlanRunner(plan, old, restorer, room), restorer.session
    database = today.database
    # A whole database gets its name later, in a commit that waits for the standby.
    await today.query("SET synchronous_commit = local" if plan.is_whole else f"BEGIN; {CHECK_AT_ONCE}")
    try:
        async with hide_not_valid_constraints(restorer):
            await work.create_tables()
            if then is not None:
                await then(restorer)
            outcome = await work.restore_remaining_objects()
        await restorer.drop_all_rights()
    except (psycopg.Error, RowsDiffer) as error:
        why = _describe_error(error)
        if plan.is_whole and not isinstance(error, psycopg.OperationalError):
            raise RequestWrong(f"the old database does not fit: {why}") from None
        text = f"the database {database} is unchanged"
        if isinstance(error, RightsRefused):
            raise RequestWrong(f"{text}: {why}", hint="flightmode restore --help") from None
        if isinstance(error, psycopg.OperationalError) or plan.copies:
            raise PostgresError(f"{text}: {why}") from None
        text += f", because the old tables do not fit it: {why}"
        advice = f"Add --into {BESIDE} to restore only the rows"
        raise RequestWrong(f"{text}. {advice}", hint="flightmode restore --help") from None
    earlier_changes = "" if point.change is None else f"{point.change}; "
    # A whole database is filled under a temporary name, so this commit changes nothing that clients see.
    if not plan.is_whole:
        point.change = f"{earlier_changes}the database {database} has either all restored tables, or none"
    try:
        await restorer.session.query("COMMIT")
    except psycopg.Error as error:
        raise PostgresError(f"the commit was not confirmed: {describe_error(error)}") from None
    if not plan.is_whole:
        point.change = f"{earlier_changes}the tables are back in the database {database}"
    return outcome


def _describe_error(error: Exception) -> str:
    return describe_error(error) if isinstance(error, psycopg.Error) else str(error)


class _PlanRunner:
    def __init__(self, plan: TableRestorePlan, old: DataSession, restorer: Restorer, room: Path) -> None:
        self._plan, self._old, self._restorer, self._room = plan, old, restorer, room
        self._tally, self._notes = StepTracker(), list(plan.selection.notes)

    @property
    def _live_session(self) -> DataSession:
        return self._restorer.session

    async def create_tables(self) -> None:
        """Create the tables, with their rows and indexes."""
        await self._run_steps(self._plan.selection.before_rows)
        if self._plan.large is not None:
            await create_large_objects(self._restorer, self._plan.large)
        await self._load_rows()
        for copy in self._plan.copies:
            await self._create_table_copy(copy)
        await self._run_steps(self._plan.selection.after_rows)

    async def _load_rows(self) -> None:
        """Fill the tables.  The functions of one may read another, in any order."""
        indexes, loads = self._plan.selection.with_rows, self._plan.loads
        indexed = {name for each in indexes if each.rights for name in each.rights.alters}
        second = [each for each in loads if each.target in indexed]
        failed = await self._try_loads([each for each in loads if each.target not in indexed])
        await self._live_session.query("DISCARD PLANS")
        await self._run_steps(indexes)
        waiting = [*failed, *second]
        is_order_open = len(waiting) > 1
        while waiting:
            if len(failed := await self._try_loads(waiting)) == len(waiting):
                raise failed[waiting[0]]
            waiting = [*failed]
        for name in (each.target for each in second if is_order_open):
            await self._restorer.run_in_transaction(partial(self._rebuild_indexes, name))

    async def _rebuild_indexes(self, table: str) -> None:
        async with self._restorer.use_rights(StatementRights(alters=(table,)), {}) as session:
            await session.query("DISCARD PLANS", f"REINDEX TABLE {table}")

    async def _try_loads(self, loads: Iterable[RowLoad]) -> dict[RowLoad, Exception]:
        """Return those that have failed, each with its error."""
        failed = dict[RowLoad, Exception]()
        for load in loads:
            # A plan keeps the result of an immutable function, which may have read an empty table.
            await self._live_session.query("DISCARD PLANS")
            try:
                copy = partial(copy_rows, load, self._old, self._restorer, self._room)
                await self._restorer.run_in_transaction(copy)
            except psycopg.OperationalError:
                raise
            except (psycopg.DatabaseError, RowsDiffer) as error:
                failed[load] = error
        return failed

    async def restore_remaining_objects(self) -> TableRestoreOutcome:
        """Set the sequences, and add everything that the tables can do without."""
        plan = self._plan
        said = [each for one in plan.counters for each in await advance_sequence(one, self._restorer)]
        self._notes += [] if plan.is_whole else said
        await self._live_session.query(_LOCK_WAIT)
        await self._run_steps(plan.selection.last)
        tables, today = plan.expected.tables, self._live_session
        closed = [await plan_schema_grants(self._old, today, each.source, each.table) for each in tables]
        await self._run_steps(dict.fromkeys(step for steps in closed for step in steps))
        filled = (*plan.loads, *(each.load for each in plan.copies))
        for name in await list_publications(today, [e.target for e in filled if not plan.is_whole]):
            self._notes.append(
                f"The publication {name} did not send the restored rows, but sends later changes. "
                "Each subscriber needs these tables with the same rows, or its replication may "
                "stop. Then run ALTER SUBSCRIPTION ... REFRESH PUBLICATION there."
            )
        objects, notes = tuple(self._tally.objects), tuple(self._notes)
        return replace(plan.expected, objects=objects, missing=self._tally.missing_objects, notes=notes)

    async def _run_steps(self, steps: Iterable[TableRestoreStep]) -> None:
        for step in filter(self._tally.should_try, steps):
            try:
                await self._restorer.run_in_transaction(partial(self._run_step, step))
            except (psycopg.Error, RowsDiffer) as error:
                if step.is_required or self._live_session.link.broken:
                    raise
                self._tally.record_failure(step, _describe_error(error))
            else:
                self._tally.record_success(step)

    async def _run_step(self, step: TableRestoreStep) -> None:
        restorer, rights = self._restorer, step.rights
        owner = await restorer.find_role(rights.owner) if rights and rights.owner else None
        # The definition of a superuser's view or function is the superuser's own code.
        is_trusted = owner is not None and owner.is_superuser and not step.is_table
        if step.fills is not None:
            await copy_view_rows(step.fills, self._old, restorer, self._room)
        elif grant := _BY_GRANTOR.fullmatch(step.sql):
            await restorer.run_privileged(grant[2], role=grant[1])
        elif rights is None or (is_trusted and not rights.alters and not may_run_domain_check(step.sql)):
            await restorer.run_privileged(step.sql)
        else:
            await self._run_ddl(step.sql.removesuffix(step.owning).strip(), rights)
            # An object whose owner was dropped goes to the superuser, unless it acts as its owner.
            is_orphan = owner is None and not step.sql.endswith(step.owning)
            if step.owning:
                owning = OWNER.sub(SUPERUSER, step.owning) if is_orphan else step.owning
                await restorer.run_privileged(owning)
        if step.relation is not None:
            await revoke_default_privileges(restorer, step.relation)

    async def _run_ddl(self, statement: str, rights: StatementRights) -> None:
        try:
            await self._restorer.query_with_rights(rights, statement, ours=_READING_SQL)
        except psycopg.errors.CheckViolation:
            if (moved := await attach_over_default(self._restorer, statement, rights)) is None:
                raise
            rows = format_count(moved, "later row")
            self._notes.append(f"{rows} moved from the default partition into a restored one.")

    async def _create_table_copy(self, copy: TableCopy) -> None:
        for shape in copy.shapes:
            try:
                async with self._live_session.link.transaction():
                    await self._restorer.run_privileged(shape.sql)
                    await revoke_default_privileges(self._restorer, copy.load.target)
                    # Its domains are checked with the owner's rights.  A later step reports a
                    # dropped owner.
                    with suppress(psycopg.errors.UndefinedObject):
                        async with self._live_session.link.transaction():
                            await self._restorer.run_privileged(copy.grants[0].sql)
                    await copy_rows(copy.load, self._old, self._restorer, self._room)
            except psycopg.DatabaseError, RowsDiffer:
                if shape is copy.shapes[-1]:
                    raise
            else:
                self._notes += shape.notes
                return
