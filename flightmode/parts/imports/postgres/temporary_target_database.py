"""The import's own role and database on the primary, and the rename that ends an import.

The copy has a name of its own until it is complete, so no application can use half of it.  All that
comes from the source runs as a role that has only the owner's rights.  The superuser reads
catalogs, and creates the extensions while the database is still empty.
"""

import asyncio
import json
import secrets
import shutil
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final, Literal

from psycopg.conninfo import make_conninfo
from psycopg.sql import Identifier

from flightmode.parts.imports.postgres import copy_database_settings, locales, source_inspection
from flightmode.parts.imports.postgres.connections import connect, fetch_column, fetch_rows, fetch_value
from flightmode.parts.imports.postgres.fact_types import ImportRequest, OfferedExtension, SourceFacts, TargetFacts
from flightmode.parts.imports.postgres.locales import ImportLocale
from flightmode.postgres.settings import IMPORT_PREFIX, PostgresConfig
from flightmode.postgres.sql import scram_verifier
from flightmode.postgres.sql.connection import Connection, local_connection
from flightmode.postgres.sql.lift_memory_limit import NO_PARALLEL_WORKERS, build_lift_statement
from flightmode.postgres.sql.row_transfer_session import EXACT_TEXT, READING_TEXT, DataSession

_CONNECT_S: Final = 30.0
_POLL_S: Final = 0.1

_RECORDS: Final = """
SELECT shobj_description(oid, 'pg_authid') FROM pg_roles WHERE starts_with(rolname, {}) ORDER BY oid
"""
_OFFERED: Final = """
SELECT name, version, trusted OR NOT superuser, coalesce(requires::text[], ARRAY[]::text[])
FROM pg_available_extensions JOIN pg_available_extension_versions USING (name)
WHERE version = default_version
"""
_IS_SUPERUSER: Final = """
SELECT EXISTS (SELECT FROM pg_roles AS me, pg_roles AS other
  WHERE me.rolname = {} AND other.rolsuper AND pg_has_role(me.oid, other.oid, 'MEMBER'))
"""
_OWNER_ROLES: Final = """
SELECT other.rolname FROM pg_roles AS me, pg_roles AS other
WHERE me.rolname = {} AND pg_has_role(me.oid, other.oid, 'USAGE')
"""
_BYPASSES: Final = "SELECT rolbypassrls FROM pg_roles WHERE rolname = {}"
_LIBRARY_DIR: Final = "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'"
_FOR_LOADING: Final = READING_TEXT | {"default_transaction_isolation": "read committed"}
"""With other values, the import's role could not load all that the source has written."""
_FREE_WORKERS: Final = """
SELECT current_setting('max_logical_replication_workers')::int - count(*)
FROM pg_subscription WHERE subenabled
"""
_IS_CUSTOMISED: Final = """
SELECT datacl IS NOT NULL OR oid IN (SELECT setdatabase FROM pg_db_role_setting)
FROM pg_database WHERE datname = {}
"""
_END_SESSIONS: Final = """
SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = ANY ({}::name[])
"""
_CONFIG_TABLES: Final = """
SELECT nspname, relname FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
WHERE c.oid IN (SELECT unnest(extconfig) FROM pg_extension)
"""


@dataclass(frozen=True, slots=True)
class ImportRecord:
    """An open import.  It is the comment of the import's role, so it survives a failover."""

    name: str
    """The name of the role, the copy, the subscription, the publication and the slot."""
    database: str
    owner: str
    source: str
    """Without the password."""
    phase: Literal["copying", "following", "done"] = "copying"
    excluded_schemas: Sequence[str] = ()
    definitions: Mapping[str, str] = field(default_factory=dict)
    """The hashes of the source's schema and settings when it was copied."""


def generate_import_name() -> str:
    """Return a name that no other import from the same source has."""
    return IMPORT_PREFIX + secrets.token_hex(4)


class ImportTarget:
    """The local primary.  Its methods raise psycopg.Error and PostgresError."""

    def __init__(self, config: PostgresConfig) -> None:
        self.config = config
        self.password = secrets.token_urlsafe(24)
        """The password of the import's role, for this run only."""

    @asynccontextmanager
    async def connect_as_superuser(self, database: str | None = None) -> AsyncIterator[Connection]:
        """Open a session whose commits wait for the standby."""
        async with local_connection(self.config, within_s=_CONNECT_S, database=database) as link:
            await link.execute("SET synchronous_commit = on; SET client_encoding = 'UTF8'")
            yield link

    def conninfo(self, record: ImportRecord) -> str:
        """Return how the import's role reaches the copy, without its password."""
        config = self.config
        return make_conninfo(
            host=config.host,
            port=config.port,
            user=record.name,
            dbname=record.name,
            sslmode="disable" if config.tls_dir is None else "require",
            application_name="flightmode import",
        )

    @asynccontextmanager
    async def connect_to_copy(self, record: ImportRecord) -> AsyncIterator[Connection]:
        """Open a session on the copy, as the import's role.  `allow_role_login` must come first.

        The session has no limit on memory, but its parallel workers have.
        """
        link = await connect(self.conninfo(record), password=self.password)
        try:
            async with self.connect_as_superuser() as superuser:
                await superuser.execute(build_lift_statement(link.info.backend_pid).encode())
            await DataSession.start(link)
            yield link
        finally:
            await link.close()

    @asynccontextmanager
    async def connect_as_application(self, record: ImportRecord) -> AsyncIterator[Connection]:
        """Like `connect_to_copy`, but with the database's settings, for statements that run users' code."""
        async with self.connect_to_copy(record) as link:
            session = DataSession(link)
            own = await session.read_role_settings(record.owner)
            # The login has applied the others, and has skipped those with an invalid value.
            await session.set_settings({name: own[name] for name in EXACT_TEXT})
            await link.execute(NO_PARALLEL_WORKERS)
            yield link

    async def allow_role_login(self, record: ImportRecord) -> None:
        """Let this run log in as the import's role."""
        verifier = scram_verifier.make_verifier(self.password)
        async with self.connect_as_superuser() as link:
            await fetch_rows(link, t"ALTER ROLE {record.name:i} PASSWORD {verifier:l}")

    async def list_open_imports(self) -> list[ImportRecord]:
        """Return the open imports."""
        async with self.connect_as_superuser() as link:
            found = await fetch_column(link, _RECORDS, IMPORT_PREFIX)
        return [ImportRecord(**json.loads(each)) for each in found if each]

    async def save_record(self, record: ImportRecord) -> None:
        """Store the record."""
        async with self.connect_as_superuser() as link:
            await _save_record(link, record)

    async def has_database(self, database: str) -> bool:
        """Whether the primary has a database of that name."""
        async with self.connect_as_superuser() as link:
            return await _has_database(link, database)

    async def list_objects(self, database: str) -> list[str]:
        """Name the user's objects in a database, which need not exist."""
        if not await self.has_database(database):
            return []
        async with self.connect_as_superuser(database) as link:
            return await source_inspection.list_user_objects(link)

    async def collect_facts(self, request: ImportRequest, theirs: SourceFacts) -> TargetFacts:
        """Collect what the checks need."""
        disk, recipes = (shutil.disk_usage(self.config.data_dir), locales.list_localedef_recipes(theirs))
        sorts_alike = await locales.has_same_sort_order(theirs, recipes.get(theirs.locale))
        async with self.connect_as_superuser() as link:
            return TargetFacts(
                self.config.pg_major,
                disk.free,
                disk.total,
                offered={name: OfferedExtension(*rest) for name, *rest in await fetch_rows(link, _OFFERED)},
                roles=await fetch_column(link, "SELECT rolname FROM pg_roles"),
                collations=await fetch_column(link, "SELECT collname FROM pg_collation"),
                owner_is_superuser=await fetch_value(link, _IS_SUPERUSER, request.owner),
                in_the_way=await self.list_objects(str(request.database)),
                free_workers=await fetch_value(link, _FREE_WORKERS),
                is_customised=bool(await fetch_value(link, _IS_CUSTOMISED, request.database)),
                owner_roles=await fetch_column(link, _OWNER_ROLES, request.owner),
                owner_bypasses=bool(await fetch_value(link, _BYPASSES, request.owner)),
                refused_settings=await copy_database_settings.find_rejected_settings(link, theirs.settings),
                recipes=recipes,
                sorts_alike=sorts_alike,
            )

    async def create_role_and_database(self, record: ImportRecord, theirs: SourceFacts, locale: ImportLocale) -> None:
        """Create the import's role, and an empty database that only a superuser can enter."""
        name, owner = Identifier(record.name), Identifier(record.owner)
        async with self.connect_as_superuser() as link:
            async with link.transaction():
                await fetch_rows(link, t"CREATE ROLE {name:i} LOGIN IN ROLE {owner:i}")
                if any(each.is_forced for each in theirs.tables):
                    await fetch_rows(link, t"ALTER ROLE {name:i} BYPASSRLS")
                # Rows arrive as they are: the source has run the triggers already.
                await fetch_rows(link, t"ALTER ROLE {name:i} SET session_replication_role = replica")
                await _save_record(link, record)
            await fetch_rows(
                link,
                "CREATE DATABASE {} CONNECTION LIMIT 0 TEMPLATE template0 ENCODING {} {}",
                *(name, theirs.encoding, locale.build_options()),
            )
        await self.allow_role_login(record)

    async def create_extensions(
        self, record: ImportRecord, theirs: SourceFacts, ours: TargetFacts, declared: Sequence[str]
    ) -> list[str]:
        """Create the source's extensions and the declared ones.  Return the copy's schemas.

        Only then does the owner get the database: an extension's script could call its functions.
        """
        owner = Identifier(record.owner)
        schemas = {each.name: each.schema for each in theirs.extensions}
        async with self.connect_as_superuser(record.name) as link:
            await link.execute("SET session_replication_role = origin")
            for name in sort_by_dependencies([*schemas, *declared], ours.offered):
                schema = Identifier(schemas.get(name, "public"))
                if not await fetch_value(link, t"SELECT to_regnamespace({schema.as_string():l})"):
                    await fetch_rows(link, t"CREATE SCHEMA {schema:i} AUTHORIZATION {owner:i}")
                # With CASCADE, an extension that names its own schema ignores ours.
                await fetch_rows(link, t"CREATE EXTENSION {name:i} SCHEMA {schema:i} CASCADE")
            for each in await fetch_rows(link, _CONFIG_TABLES):
                await fetch_rows(link, t"GRANT SELECT, INSERT, UPDATE ON {Identifier(*each):i} TO {owner:i}")
            await fetch_rows(link, t"ALTER DATABASE {record.name:i} OWNER TO {owner:i}")
            await fetch_rows(link, t"ALTER DATABASE {record.name:i} CONNECTION LIMIT -1")
            return await fetch_column(link, "SELECT nspname FROM pg_namespace")

    async def apply_settings(self, record: ImportRecord, wanted: Mapping[str, str]) -> dict[str, str | None]:
        """Give the copy these settings.  Return the reason of each failure, or None."""
        if not wanted:
            return {}
        async with self.connect_to_copy(record) as copy, self.connect_as_superuser() as link:
            files = Path(await fetch_value(link, _LIBRARY_DIR)).glob("*.so")  # noqa: ASYNC240
            libraries = [each.stem for each in files]
            outcomes = await copy_database_settings.store_settings(copy, link, record.owner, wanted, libraries)
            for name in outcomes.keys() & _FOR_LOADING.keys():
                setting = (Identifier(record.name), Identifier(name), _FOR_LOADING[name])
                await fetch_rows(link, "ALTER ROLE {} SET {} = {}", *setting)
        return outcomes

    async def rename_copy(self, done: ImportRecord) -> None:
        """Give the copy its final name, and store the record, in one transaction.

        The database that had this name moves aside.  Sessions of both are ended.
        """
        async with self.connect_as_superuser() as link, self.connect_as_superuser() as other:

            async def swap() -> None:
                rename = "ALTER DATABASE {} RENAME TO {}"
                async with link.transaction():
                    if await _has_database(link, done.database):
                        await fetch_rows(
                            link, rename, Identifier(done.database), Identifier(_replaced_database_name(done))
                        )
                    await fetch_rows(link, rename, Identifier(done.name), Identifier(done.database))
                    await _save_record(link, done)

            # A rename keeps new sessions out, and waits five seconds for the old ones to end.
            swapping = asyncio.create_task(swap())
            try:
                while not (await asyncio.wait({swapping}, timeout=_POLL_S))[0]:
                    await fetch_rows(other, _END_SESSIONS, [done.database, done.name])
            finally:
                await swapping

    async def drop_leftovers(self, record: ImportRecord) -> str | None:
        """Drop what is left of an import, except for a copy that has its final name.

        If somebody has filled the replaced database at the last moment, it stays, and its name
        is returned.
        """
        kept = _replaced_database_name(record) if await self.list_objects(_replaced_database_name(record)) else None
        async with self.connect_as_superuser() as link:
            for each in {record.name, _replaced_database_name(record)} - {kept}:
                await fetch_rows(link, t"DROP DATABASE IF EXISTS {str(each):i} WITH (FORCE)")
            await fetch_rows(link, t"DROP ROLE IF EXISTS {record.name:i}")
        return kept


def sort_by_dependencies(names: Sequence[str], offered: Mapping[str, OfferedExtension]) -> list[str]:
    """Sort extensions, so that each comes after those that it requires."""
    done = dict[str, None]()
    for name in names:
        requires = offered[name].requires if name in offered else ()
        done |= dict.fromkeys((*sort_by_dependencies(requires, offered), name))
    return [each for each in done if each != "plpgsql"]


def _replaced_database_name(record: ImportRecord) -> str:
    return f"{record.name}_replaced"


async def _has_database(link: Connection, database: str) -> bool:
    return bool(await fetch_value(link, t"SELECT true FROM pg_database WHERE datname = {database:l}"))


async def _save_record(link: Connection, record: ImportRecord) -> None:
    await fetch_rows(link, t"COMMENT ON ROLE {record.name:i} IS {json.dumps(asdict(record)):l}")
