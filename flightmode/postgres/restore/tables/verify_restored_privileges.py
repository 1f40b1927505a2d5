"""Checks that the roles that could use a table can use it again, and no others."""

from typing import Final

from flightmode.postgres.restore.run_superuser_queries import relation_oid_sql
from flightmode.postgres.restore.table_restore_outcome import SourceTable
from flightmode.postgres.restore.tables.step_tracker import TableRestoreStep
from flightmode.postgres.restore.unprivileged_session import Restorer
from flightmode.postgres.sql.row_transfer_session import DataSession
from flightmode.postgres.sql.templates import quote_qualified_name

_GRANTS: Final = """
SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END AS who,
  grantee = relowner AS is_owner,
  privilege_type = 'SELECT' AND NOT relrowsecurity AS reads_all,
  has_schema_privilege(grantee, relnamespace, 'USAGE') AS enters
FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner))) WHERE oid = {}
"""


async def _list_grantees(session: DataSession, table: str, condition: str) -> list[str]:
    grants = _GRANTS.format(relation_oid_sql(table))
    query = f"SELECT DISTINCT who FROM ({grants}) AS grants WHERE {condition} ORDER BY 1"
    return [name for (name,) in await session.query(query)]


async def list_reader_roles(session: DataSession, table: SourceTable) -> list[str]:
    """Return the roles that may read all rows of a table, quoted for a GRANT."""
    return await _list_grantees(session, table.quoted_name, "enters AND (reads_all OR is_owner)")


async def revoke_default_privileges(restorer: Restorer, relation: str) -> None:
    """Take back what today's default privileges have granted on a new table, view or sequence."""
    roles = await _list_grantees(restorer.session, relation, "NOT is_owner")
    await restorer.run_privileged(*(f"REVOKE ALL ON {relation} FROM {each}" for each in roles))


async def plan_schema_grants(
    old: DataSession, today: DataSession, source: SourceTable, table: SourceTable
) -> list[TableRestoreStep]:
    """Return the grants for the roles that could reach the table, but can't enter its schema."""
    before = await _list_grantees(old, source.quoted_name, "enters")
    schema = quote_qualified_name(table.schema)
    return [
        TableRestoreStep(
            f"access of {role} to the schema {schema}",
            f"GRANT USAGE ON SCHEMA {schema} TO {role};",
            obstacle="the schema exists today, and stays as it is",
        )
        for role in await _list_grantees(today, table.quoted_name, "NOT enters")
        if role in before
    ]
