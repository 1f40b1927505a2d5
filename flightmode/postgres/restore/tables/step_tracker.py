"""The steps of a restore of tables, and the record of which ones worked."""

from dataclasses import dataclass, replace

from flightmode.postgres.restore.choose_executing_role import StatementRights
from flightmode.postgres.restore.table_restore_outcome import UnrestoredObject
from flightmode.postgres.restore.tables.escape_for_psql import escape_for_psql


@dataclass(frozen=True, slots=True)
class TableRestoreStep:
    """Statements that succeed or fail together."""

    what: str
    sql: str
    is_required: bool = False
    """Whether the restore fails with it.  Otherwise a failure is reported as missing."""
    makes: int | None = None
    """The number of the object that it creates."""
    needs: tuple[int, ...] = ()
    completes: int | None = None
    """The number of the object whose owner, grants or comment it sets."""
    obstacle: str | None = None
    """Why it must not be tried."""
    is_listed: bool = False
    """Whether the operator is told that it came back."""
    relation: str | None = None
    """The quoted name of the table, view or sequence that it creates."""
    rights: StatementRights | None = None
    """None if it evaluates no expression, so that the superuser may run it."""
    is_table: bool = False
    """Whether it creates a table, whose generated columns and key are evaluated at once."""
    owning: str = ""
    """The statement that gives what it creates to its owner."""
    fills: str | None = None
    """The materialized view that gets its old rows.  `sql` is then only the advice."""


class StepTracker:
    """Records the steps, and holds back those that depend on a failed one.

    The grants of a view that failed would otherwise change whatever has its name today.
    """

    def __init__(self) -> None:
        self.objects = list[str]()
        self._missing = list[UnrestoredObject]()
        self._failed = dict[int, int]()
        """The place in `_missing` of each object that was not created."""

    @property
    def missing_objects(self) -> tuple[UnrestoredObject, ...]:
        """What was left out, in an order in which its SQL can be run."""
        return tuple(replace(each, sql=escape_for_psql(each.sql)) for each in self._missing)

    def should_try(self, step: TableRestoreStep) -> bool:
        """Return whether the step should be tried.  If not, record it as missing."""
        if step.completes is not None and (place := self._failed.get(step.completes)) is not None:
            whole = self._missing[place]
            self._missing[place] = replace(whole, sql=f"{whole.sql}\n{step.sql}")
            return False
        lacking = [self._missing[self._failed[each]] for each in step.needs if each in self._failed]
        why = step.obstacle or (f"it needs the {lacking[0].what}" if lacking else None)
        if why is not None:
            self.record_failure(step, why)
        return why is None

    def record_success(self, step: TableRestoreStep) -> None:
        """Record a step that was carried out."""
        if step.is_listed:
            self.objects.append(step.what)

    def record_failure(self, step: TableRestoreStep, why: str) -> None:
        """Record a step that was left out."""
        if step.makes is not None:
            self._failed[step.makes] = len(self._missing)
        self._missing.append(UnrestoredObject(step.what, why, step.sql))
