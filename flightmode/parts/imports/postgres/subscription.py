"""The logical replication of an import: a publication and a slot there, a subscription here.

The subscription exists before the slot does.  It holds the source's password, so whichever node is
the primary can always drop the slot.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import psycopg
from psycopg import sql
from psycopg.sql import Identifier

from flightmode.parts.imports.postgres.connections import (
    begin_snapshot,
    connect,
    fetch_rows,
    open_source_session,
)
from flightmode.parts.imports.postgres.fact_types import ImportedTable
from flightmode.parts.imports.postgres.source_address_and_provider import ImportSource
from flightmode.parts.imports.postgres.temporary_target_database import ImportRecord, ImportTarget
from flightmode.postgres.sql.connection import Connection

_POLL_S: Final = 0.2
_RELEASE_TRIES: Final = 150
_RUNS_AS_OWNER_SINCE: Final = 16

_FIND: Final = """
SELECT datname, subconninfo FROM pg_subscription JOIN pg_database AS d ON d.oid = subdbid
WHERE subname = {}
"""
_DROP_GUARD: Final = "DROP FUNCTION IF EXISTS pg_catalog.flightmode_import_guard() CASCADE"
_GUARD: Final = f"""
{_DROP_GUARD};
CREATE FUNCTION pg_catalog.flightmode_import_guard() RETURNS event_trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) IS NOT TRUE THEN
    RAISE insufficient_privilege USING MESSAGE = 'only Flightmode may change the subscription of an import';
  END IF;
END $$;
CREATE EVENT TRIGGER flightmode_import_guard ON ddl_command_start
  WHEN TAG IN ('ALTER SUBSCRIPTION', 'DROP SUBSCRIPTION') EXECUTE FUNCTION pg_catalog.flightmode_import_guard();
ALTER EVENT TRIGGER flightmode_import_guard ENABLE ALWAYS
"""
"""The source's functions run as the subscription's owner.  On PostgreSQL 15, an owner could point
it at the local socket, where it would log in as the superuser."""
_WORKER: Final = """
SELECT EXISTS (SELECT FROM pg_stat_subscription WHERE subname = {0} AND pid IS NOT NULL),
  (SELECT apply_error_count FROM pg_stat_subscription_stats WHERE subname = {0})
"""
_SLOT: Final = """
SELECT active, restart_lsn IS NULL OR to_jsonb(s) ->> 'wal_status' IS NOT DISTINCT FROM 'lost',
  (coalesce(confirmed_flush_lsn, restart_lsn) - '0/0')::bigint,
  (pg_current_wal_lsn() - '0/0')::bigint, (pg_current_wal_lsn() - restart_lsn)::bigint
FROM pg_replication_slots AS s WHERE slot_name = {}
"""


@dataclass(frozen=True, slots=True)
class ImportSlot:
    """The import's slot on the source.  Positions are in bytes of the source's WAL."""

    is_active: bool
    confirmed: int
    written: int
    retained_bytes: int


async def read_slot(link: Connection, name: str) -> ImportSlot | None:
    """Look at the slot.  None if it is gone, or the source has deleted WAL that it needs."""
    for is_active, is_lost, *positions in await fetch_rows(link, _SLOT, name):
        if not is_lost:
            return ImportSlot(is_active, *positions)
    return None


async def create_publication(source: ImportSource, name: str, tables: Sequence[ImportedTable]) -> None:
    """Publish the tables that can be followed.

    It names each table, and no parent.  The source refuses UPDATE and DELETE on a published table
    without a replica identity, and that must not hit a table or partition that is created later.
    """
    chosen = [Identifier(each.schema, each.name) for each in tables if each.is_replicated]
    listed = sql.SQL(", ").join(sql.SQL("ONLY {}").format(each) for each in chosen)
    which = sql.SQL("FOR TABLE {}").format(listed) if chosen else sql.SQL("")
    async with open_source_session(source) as link:
        await link.execute("SET default_transaction_read_only = off")
        await fetch_rows(link, t"CREATE PUBLICATION {name:i} {which:q}")


async def create_slot(source: ImportSource, name: str, link: Connection) -> str:
    """Create the slot, and begin a transaction on `link` that sees all that comes before it.

    Returns the snapshot.  The source first waits for its open transactions to end.
    """
    async with await connect(source.conninfo_with_password, replication="database") as sender:
        create = "CREATE_REPLICATION_SLOT {} LOGICAL pgoutput EXPORT_SNAPSHOT"
        ((_, _, snapshot, _),) = await fetch_rows(sender, create, Identifier(name))
        return await begin_snapshot(link, snapshot)


async def drop_slot_and_publication(source: ImportSource, name: str) -> None:
    """Drop the slot and the publication.  May be repeated.  Raises SourceUnreachable."""
    drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = {}"
    end = "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = {}"
    async with open_source_session(source) as link:
        await link.execute("SET default_transaction_read_only = off")
        for left in reversed(range(_RELEASE_TRIES)):
            try:
                await fetch_rows(link, drop, name)
                break
            except psycopg.errors.ObjectInUse:
                if not left:
                    raise
                # The sender may still serve a primary that has lost its power.
                await fetch_rows(link, end, name)
                await asyncio.sleep(_POLL_S)
        await fetch_rows(link, t"DROP PUBLICATION IF EXISTS {name:i}")


def manual_cleanup_sql(name: str) -> str:
    """Return the statements that do what `drop_slot_and_publication` does."""
    return f"SELECT pg_drop_replication_slot('{name}'); DROP PUBLICATION {name};"


class ImportSubscription:
    """The import's subscription on the primary.  Its methods raise like those of `ImportTarget`."""

    def __init__(self, target: ImportTarget, record: ImportRecord) -> None:
        self._target, self._record, self._name = target, record, Identifier(record.name)

    async def read_source(self) -> ImportSource | None:
        """Return the source with its password, or None if there is no subscription."""
        found = await self._read_catalog_row()
        return None if found is None else ImportSource.parse(found[1])

    async def create_placeholder(self, source: ImportSource) -> None:
        """Create a subscription that only stores the source's address."""
        create = "CREATE SUBSCRIPTION {0} CONNECTION {1} PUBLICATION {0} WITH ({2})"
        async with self._target.connect_as_superuser(self._record.name) as link:
            how = sql.SQL("connect = false, slot_name = NONE")
            await fetch_rows(link, create, self._name, source.conninfo_with_password, how)

    async def start(self, source: ImportSource) -> None:
        """Replace the prepared subscription with one that applies the slot's changes.

        Each of its commits waits for our standby, and only then may the source forget it.  The
        commit also carries the position, so after a failover the new primary continues there.
        """
        how = sql.SQL("create_slot = false, copy_data = false, synchronous_commit = 'on'")
        if self._target.config.pg_major >= _RUNS_AS_OWNER_SINCE:
            how += sql.SQL(", run_as_owner = true, password_required = false")  # type: ignore[assignment]
        create = "CREATE SUBSCRIPTION {0} CONNECTION {1} PUBLICATION {0} WITH ({2})"
        async with self._target.connect_as_superuser(self._record.name) as link, link.transaction():
            await fetch_rows(link, t"DROP SUBSCRIPTION {self._name:i}")
            await fetch_rows(link, create, self._name, source.conninfo_with_password, how)
            await link.execute(_GUARD)
            # PostgreSQL 15 gives a subscription only to a superuser.  No other session sees this.
            await fetch_rows(link, t"ALTER ROLE {self._name:i} SUPERUSER")
            await fetch_rows(link, t"ALTER SUBSCRIPTION {self._name:i} OWNER TO {self._name:i}")
            await fetch_rows(link, t"ALTER ROLE {self._name:i} NOSUPERUSER")

    async def set_enabled(self, *, on: bool) -> None:
        """Enable or disable the subscription, if there is one."""
        if found := await self._read_catalog_row():
            async with self._target.connect_as_superuser(found[0]) as link, link.transaction():
                if on:
                    # An older release may have begun this import.
                    await link.execute(_GUARD)
                state = sql.SQL("ENABLE" if on else "DISABLE")
                await fetch_rows(link, t"ALTER SUBSCRIPTION {self._name:i} {state:q}")

    async def remove_guard(self) -> None:
        """Take the disabled subscription from the import's role, and drop its guard, which would break dumps.

        Call it only in the phase `done`.  The subscription would now run as the superuser, so it loses
        its slot's name.  Nobody can enable it without one.
        """
        found = await self._read_catalog_row()
        database = found[0] if found else self._record.database
        if await self._target.has_database(database):
            async with self._target.connect_as_superuser(database) as link, link.transaction():
                if found:
                    await fetch_rows(link, t"ALTER SUBSCRIPTION {self._name:i} DISABLE")
                    await fetch_rows(link, t"ALTER SUBSCRIPTION {self._name:i} SET (slot_name = NONE)")
                    await fetch_rows(link, t"ALTER SUBSCRIPTION {self._name:i} OWNER TO CURRENT_USER")
                await link.execute(_DROP_GUARD)

    async def read_worker_status(self) -> tuple[bool, int]:
        """Return whether its worker runs, and how often that has failed to apply a change."""
        async with self._target.connect_as_superuser() as link:
            ((runs, errors),) = await fetch_rows(link, _WORKER, self._record.name)
        return runs, errors or 0

    async def drop(self) -> None:
        """Drop a disabled subscription without contacting the source.  May be repeated."""
        if found := await self._read_catalog_row():
            async with self._target.connect_as_superuser(found[0]) as link:
                await fetch_rows(link, t"ALTER SUBSCRIPTION {self._name:i} SET (slot_name = NONE)")
                await fetch_rows(link, t"DROP SUBSCRIPTION {self._name:i}")

    async def _read_catalog_row(self) -> tuple[str, str] | None:
        async with self._target.connect_as_superuser() as link:
            found = await fetch_rows(link, _FIND, self._record.name)
        return (found[0][0], found[0][1]) if found else None
