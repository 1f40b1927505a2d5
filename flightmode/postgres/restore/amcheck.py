"""Checks the tables and B-trees of a rehearsal's copy with amcheck.  It changes the copy.

Comparing an index with its table runs the index's expressions.  So the table's owner logs in for
such an index, and the superuser's pg_amcheck leaves it out.
"""

from itertools import groupby
from typing import Final

from flightmode.errors import PostgresCommandFailed, ServerRefusedConnection
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.function_owners_query import EXPOSED, RESOLVED
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.sql.non_utf8_names import build_dbname_argument, list_databases
from flightmode.postgres.sql.temporary_role import log_in_like_owner, run_statement
from flightmode.postgres.system.run_program import run_as_postgres

INSTALL: Final = """
DO $$ BEGIN
  IF to_regnamespace('flightmode_amcheck') IS NOT NULL THEN
    EXECUTE format('ALTER SCHEMA flightmode_amcheck RENAME TO %I', gen_random_uuid());
  END IF;
END $$;
CREATE SCHEMA flightmode_amcheck; CREATE EXTENSION IF NOT EXISTS amcheck SCHEMA flightmode_amcheck;
ALTER EXTENSION amcheck SET SCHEMA flightmode_amcheck;
GRANT USAGE ON SCHEMA flightmode_amcheck TO PUBLIC;
GRANT EXECUTE ON FUNCTION flightmode_amcheck.bt_index_check(regclass, boolean) TO PUBLIC
"""
"""In any other schema, a user's function with closer argument types would be called instead."""
_PREPARE: Final = """
SET lock_timeout = 0; SET statement_timeout = 0;
UPDATE pg_database SET datconnlimit = -1 WHERE datname = current_database() AND datconnlimit >= 0
"""
_COMPUTED: Final = f"""{EXPOSED}
SELECT {RESOLVED.format("relowner")}::bigint, indexrelid::bigint, indexrelid::regclass::text,
  indrelid NOT IN (TABLE exposed)
FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid JOIN pg_am AS am ON am.oid = relam
WHERE amname = 'btree' AND relkind = 'i' AND relpersistence <> 't' AND indisvalid AND indisready
  AND num_nonnulls(indexprs, indpred) > 0 ORDER BY 1, 2
"""
"""If a superuser's table calls another role's code, only the order of its index is checked."""
_CHECK: Final = "SELECT flightmode_amcheck.bt_index_check('{}'::pg_catalog.regclass, {})"
_HIDE: Final = "UPDATE pg_index SET indisvalid = false WHERE num_nonnulls(indexprs, indpred) > 0"


async def check_relations(config: PostgresConfig) -> None:
    """Check every database.  Raises PostgresCommandFailed, which says what is damaged."""
    for database in await list_databases(config, templates=True):
        try:
            await _check_expression_indexes(config, database)
        except ServerRefusedConnection as refusal:
            raise PostgresCommandFailed(f"amcheck in {database!r}: {refusal.message}") from None
    # pg_amcheck uses these options in each database.  A user's timeout would end its checks.
    ours = build_dbname_argument(config, "template1", as_ours=True).removeprefix("--dbname=")
    program = str(config.bin_dir / "pg_amcheck")
    await run_as_postgres(config, (program, f"--maintenance-db={ours}", "--all", "--heapallindexed"))


async def _check_expression_indexes(config: PostgresConfig, database: str) -> None:
    """Check the indexes with an expression or a predicate, and then hide them from pg_amcheck."""
    async with open_short_session(config, database) as superuser:
        await run_statement(superuser, f"{_PREPARE}; {INSTALL}")
        indexes = await run_statement(superuser, _COMPUTED)
        for owner, owned in groupby(indexes, lambda row: row[0]):
            async with log_in_like_owner(config, database, owner) as link:
                for _, index, name, may_compute in owned:
                    try:
                        await run_statement(link, _CHECK.format(index, may_compute))
                    except ServerRefusedConnection as refusal:
                        raise ServerRefusedConnection(f"the index {name}: {refusal.message}") from None
        await run_statement(superuser, _HIDE)
