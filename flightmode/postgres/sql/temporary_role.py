"""Logs in with a role that exists only meanwhile, to run the user's code with its owner's rights.

The owner's password is unknown, and an owner may not log in at all.  SET ROLE is not enough,
because the code could take it back.  So the temporary role logs in over the Unix socket.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, Final, LiteralString, cast

import psycopg

from flightmode.errors import PostgresError, ServerRefusedConnection
from flightmode.postgres.settings import STAND_IN, SUPERUSER, PostgresConfig
from flightmode.postgres.sql.connection import Connection, fetch_rows, no_event_trigger_options
from flightmode.postgres.sql.lift_memory_limit import NO_PARALLEL_WORKERS, build_lift_statement
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.sql.login import connect_with_raw_names
from flightmode.postgres.sql.queries import NO_TIMEOUTS
from flightmode.postgres.sql.row_transfer_session import DataSession, describe_error

REMARK: Final = "a temporary role of Flightmode"
_OPTIONS: Final = (
    " -c role=none -c statement_timeout=0 -c synchronous_commit=on "
    "-c client_connection_check_interval=1s -c client_encoding="
)
_IS_OURS: Final = f"""
SELECT shobj_description(oid, 'pg_authid') IS NOT DISTINCT FROM '{REMARK}' FROM pg_roles
WHERE rolname = '{{}}'
"""
_END: Final = "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE usename = '{}'"
_USED_IN: Final = """
SELECT DISTINCT textsend(datname) FROM pg_shdepend JOIN pg_database AS d ON d.oid = dbid
WHERE refobjid = '{}'::regrole AND datname <> current_database()
"""
_LACKS_ENTRY: Final = """
SELECT format('GRANT %s ON DATABASE %I TO {0}', what, current_database())
FROM unnest(ARRAY['CONNECT', 'TEMP']) AS what
WHERE NOT has_database_privilege('{0}', current_database(), what)
"""
_ONE_AT_A_TIME: Final = "BEGIN; LOCK pg_config IN SHARE UPDATE EXCLUSIVE MODE"
"""Any role could hold an advisory lock.  Only a superuser can take this one.  It blocks no reader,
and no vacuum needs a view.  The transaction has no snapshot, so REINDEX does not wait for it."""
_OWNER: Final = "SELECT rolname, quote_ident(rolname), rolsuper FROM pg_roles WHERE oid = {}"


@dataclass(frozen=True, slots=True)
class TemporaryRole:
    """A role without rights.  Its methods raise PostgresError and psycopg.Error."""

    config: PostgresConfig
    name: str
    superuser: DataSession
    """A session in the database where the role works."""

    async def create(self) -> None:
        """Create the role, in place of one that a crash has left."""
        await self.drop()
        name = self.name
        await self.superuser.query(t"CREATE ROLE {name:raw} LOGIN; COMMENT ON ROLE {name:raw} IS {REMARK}")
        await self.superuser.query(*await self.superuser.query_column(_LACKS_ENTRY.format(name)))

    async def log_in(self) -> DataSession:
        """Open a session of the role, without the limit on memory.  The caller closes it."""
        return await _log_in(self.config, self.superuser, self.name)

    async def drop(self) -> None:
        """Drop the role.  Also end the statement of a killed process, which would go on."""
        name, superuser = self.name, self.superuser
        if (is_ours := await superuser.query_value(_IS_OURS.format(name))) is None:
            return
        if not is_ours:
            raise PostgresError(f"Flightmode needs the name {name}: rename that role")
        await superuser.query(_END.format(name))
        for database in await superuser.query_column(_USED_IN.format(name)):
            async with open_short_session(self.config, os.fsdecode(database)) as other:
                await DataSession(other).query(NO_TIMEOUTS, f"DROP OWNED BY {name}")
        await superuser.query(f"DROP OWNED BY {name}; DROP ROLE {name}")


async def _log_in(config: PostgresConfig, superuser: DataSession, role: str, options: str = "") -> DataSession:
    for name in ("PGTZ", "PGDATESTYLE"):
        # libpq would send these, and they would hide the server's defaults.
        os.environ.pop(name, None)
    options += _OPTIONS + await superuser.query_value("SHOW server_encoding")
    try:
        link = await connect_with_raw_names(config, superuser.link.pgconn.db, role, options)
    except ServerRefusedConnection as refusal:
        raise ServerRefusedConnection(f"the role {role} can't log in: {refusal.message}") from None
    try:
        await superuser.query(build_lift_statement(link.info.backend_pid))
        await link.execute(NO_PARALLEL_WORKERS)
        return await DataSession.start(link)
    except BaseException:
        await link.close()
        raise


@asynccontextmanager
async def log_in_like_owner(config: PostgresConfig, database: str, owner: int) -> AsyncIterator[Connection]:
    """Open a session that is like one of the role with this OID, but without time limits.

    No role becomes a member of a superuser.  Such an owner gets the superuser's own session,
    and the caller must leave out the tables of `code_owners.EXPOSED`.

    The server has one such session at a time.  Raises PostgresError.
    """
    async with _reserve_role(config, database) as role:
        ((name, quoted, is_superuser),) = await role.superuser.query(_OWNER.format(owner))
        if is_superuser:
            own = await _log_in(config, role.superuser, SUPERUSER, no_event_trigger_options(config.pg_major))
        else:
            await role.create()
            await role.superuser.query(f"GRANT {quoted} TO {STAND_IN}")
            own = await role.log_in()
        try:
            settings = await own.read_role_settings(name)
            if is_superuser:
                # The database's owner sets the search_path, and must not choose what we call.
                del settings["search_path"]
            else:
                await own.query(f"SET ROLE {quoted}")
            await own.adopt_settings(settings)
            await own.query(NO_TIMEOUTS, "SET synchronous_commit = local")
            yield own.link
        finally:
            await own.link.close()


async def drop_leftover_role(config: PostgresConfig) -> None:
    """Drop the role of `log_in_like_owner` if a crash or a failover has left it.  Raises PostgresError."""
    async with open_short_session(config) as home:
        is_left = await run_statement(home, _IS_OURS.format(STAND_IN))
    if is_left:
        async with _reserve_role(config, None):
            return


@asynccontextmanager
async def _reserve_role(config: PostgresConfig, database: str | None) -> AsyncIterator[TemporaryRole]:
    """Wait until no other process uses the role, and drop it at the end."""
    async with open_short_session(config) as home, open_short_session(config, database) as there:
        try:
            await DataSession(home).query(NO_TIMEOUTS, _ONE_AT_A_TIME)
            role = TemporaryRole(config, STAND_IN, DataSession(there))
            await role.superuser.query(NO_TIMEOUTS)
            encoding = await role.superuser.query_value("SHOW server_encoding")
            await role.superuser.set_settings({"client_encoding": encoding})
            try:
                yield role
            finally:
                await role.drop()
        except psycopg.Error as error:
            raise ServerRefusedConnection(describe_error(error)) from None


async def run_statement(link: Connection, statement: str | bytes) -> list[tuple[Any, ...]]:
    """Run a statement of ours, or one that the server has quoted, without a time limit.

    Raises ServerUnwilling.
    """
    return await fetch_rows(link, cast("LiteralString", statement), within_s=None)
