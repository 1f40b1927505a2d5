"""Copies the tables that `restore --table` names from the restored server into the cluster."""

from collections.abc import Sequence

from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.postgres.restore.table_restore_outcome import TableRestoreOutcome
from flightmode.postgres.restore.tables import TableRestore, TableRestorePlan


async def copy_restored_tables(
    scratch: TableRestore, names: Sequence[str], database: str | None, into: str | None, point: PointOfNoReturn
) -> list[TableRestoreOutcome]:
    """Bring the tables back, with one transaction and one outcome for each database.

    Each commit is recorded in `point`.
    """
    wanted_tables = dict.fromkeys([await scratch.find_table(name, database) for name in names])
    plans = list[TableRestorePlan]()
    for source_database in dict.fromkeys(table.database for table in wanted_tables):
        tables = [table for table in wanted_tables if table.database == source_database]
        if into is None or all(table.schema == into for table in tables):
            plans.append(await scratch.plan(source_database, tables))
        else:
            plans.append(await scratch.plan_copies(source_database, tables, into))
    outcomes = list[TableRestoreOutcome]()
    for plan in plans:
        outcomes.append(await scratch.apply(plan, point))
        restored_databases = ", ".join(outcome.database for outcome in outcomes)
        point.change = f"the tables of these databases are back: {restored_databases}"
    return outcomes
