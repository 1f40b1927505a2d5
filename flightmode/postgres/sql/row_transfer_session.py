"""The one session in which `import`, `undo` and `restore --table` move users' rows.

It has two kinds of settings.  Under ours, each value has one text that loses nothing.  Under the
database's own, the user's expressions give the results that the application gets.
"""

import re
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from string.templatelib import Template
from typing import Any, Final, Self

import psycopg
from psycopg.abc import Buffer
from psycopg.adapt import Loader

from flightmode.errors import PostgresError, RequestWrong
from flightmode.postgres.sql.connection import Connection
from flightmode.postgres.sql.lenient_text_decoding import TEXT_TYPES, encoding_of
from flightmode.postgres.sql.templates import Statement, quote_literal, quote_qualified_name, render_sql

READING_TEXT: Final = {"array_nulls": "on", "xmloption": "content"}
"""What it takes to read our text.  Times, intervals and floats are read right under any setting."""
EXACT_TEXT: Final = READING_TEXT | {
    "search_path": "pg_catalog, pg_temp",
    "standard_conforming_strings": "on",
    "quote_all_identifiers": "off",
    "timezone": "UTC",
    "datestyle": "ISO, YMD",
    "intervalstyle": "postgres",
    "extra_float_digits": "3",
    "bytea_output": "hex",
    "lc_monetary": "C",
    "row_security": "off",
}
"""With `row_security = off`, a query fails if a policy would hide rows from it."""
_LONG_WORK: Final = {
    "statement_timeout": "0",
    "transaction_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
    "idle_session_timeout": "0",
    "lock_timeout": "60s",
    "default_transaction_isolation": "read committed",
    "default_transaction_read_only": "off",
    "check_function_bodies": "off",
    "default_tablespace": "",
    "default_table_access_method": "heap",
    "exit_on_error": "off",
    "jit": "off",
}
"""These change no result, so they hold under both kinds of settings."""
_NEVER_TAKEN: Final = {
    *_LONG_WORK,
    *("role", "session_authorization", "client_encoding", "application_name"),
    *("synchronous_commit", "temp_buffers", "temp_tablespaces", "max_parallel_workers"),
    *("transaction_isolation", "transaction_read_only", "transaction_deferrable"),
}
_DEFAULTS: Final = "SELECT lower(name), reset_val, context = 'user' FROM pg_settings"
_OWNER: Final = "SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = current_database()"
_PATH_ITEM: Final = re.compile(r'"(?:[^"]|"")*"|[^\s,]+')


def describe_error(error: psycopg.Error) -> str:
    """Return the server's message and its detail, without the statement."""
    message, detail = error.diag.message_primary or str(error), error.diag.message_detail
    return f"{message}: {detail.rstrip('.')}" if detail else message


def build_encoding_error(database: str, wrong: UnicodeEncodeError) -> RequestWrong:
    """Return the error for a name that the database's encoding can't store."""
    letters = wrong.object[wrong.start : wrong.end]
    told = f"the encoding of the database {database} has no {letters!r}: use another name"
    return RequestWrong(told, hint="flightmode restore --help")


def merge_settings(defaults: Iterable[tuple[str, str, bool]], stored: Iterable[str], role: str) -> dict[str, str]:
    """Return the settings with which `role` evaluates expressions.

    `defaults` are the server's: name, value, and whether any user may change it.  `stored` are
    those of databases and roles as `name=value`, the weakest first.
    """
    known = {name: (value, is_open) for name, value, is_open in defaults}
    found = {name: known[name][0] for name in EXACT_TEXT}
    for each in stored:
        name, _, value = each.partition("=")
        is_open = known[name.lower()][1] if name.lower() in known else "." in name
        if is_open and name.lower() not in _NEVER_TAKEN:
            found[name.lower()] = value
    own = quote_qualified_name(role)
    path = _PATH_ITEM.findall(found["search_path"])
    found["search_path"] = ", ".join(own if each.strip('"') == "$user" else each for each in path)
    return found


class _LosslessTextLoader(Loader):
    """Loads text so that undecodable bytes survive the way back into a statement."""

    def load(self, data: Buffer) -> str:
        assert self.connection is not None
        return bytes(data).decode(encoding_of(self.connection), "surrogateescape")


def _build_stored_settings_query(role: str) -> Template:
    return t"""
SELECT unnest(setconfig) FROM (
  SELECT setconfig FROM pg_db_role_setting
  WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
    AND setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = {role}))
  ORDER BY setrole <> 0, setdatabase <> 0
) AS weakest_first
"""


@dataclass(frozen=True, slots=True)
class DataSession:
    """A connection in autocommit mode, under our settings.  Its methods raise psycopg.Error."""

    link: Connection

    @classmethod
    async def start(cls, link: Connection) -> Self:
        """Override whatever the server, the database and the role have set."""
        session = cls(link)
        is_old = link.info.server_version < 170000
        unknown = {"transaction_timeout"} if is_old else set()
        unknown |= {"idle_session_timeout"} if link.info.server_version < 140000 else set()
        await session.set_settings({name: _LONG_WORK[name] for name in _LONG_WORK.keys() - unknown})
        await session.set_settings(EXACT_TEXT)
        return session

    @property
    def database(self) -> str:
        return self.link.pgconn.db.decode(errors="surrogateescape")

    @property
    def encoding(self) -> str:
        """Python's name of the connection's encoding."""
        return encoding_of(self.link)

    def encode(self, text: str) -> bytes:
        """Encode a statement.  Raises RequestWrong if the encoding lacks one of its characters."""
        try:
            return text.encode(self.encoding, "surrogateescape")
        except UnicodeEncodeError as wrong:
            raise build_encoding_error(self.database, wrong) from None

    async def query(self, *statements: Statement) -> list[tuple[Any, ...]]:
        """Run statements, and return the rows of the last one."""
        cursor = self.link.cursor()
        for name in TEXT_TYPES:
            cursor.adapters.register_loader(name, _LosslessTextLoader)
        for statement in statements:
            await cursor.execute(self.encode(render_sql(statement)), prepare=False)
        return await cursor.fetchall() if cursor.description is not None else []

    async def query_value(self, query: Statement) -> Any:
        """Return the first column of the first row, or None if there is no row."""
        rows = await self.query(query)
        return rows[0][0] if rows else None

    async def query_column(self, query: Statement) -> list[Any]:
        """Return the first column of each row."""
        return [row[0] for row in await self.query(query)]

    async def set_settings(self, settings: Mapping[str, str]) -> None:
        """Change settings for the rest of the session.  A rollback takes that back."""
        texts = ["E" + quote_literal(each).replace("\\", "\\\\") for one in settings.items() for each in one]
        pairs = zip(texts[::2], texts[1::2], strict=True)
        calls = (f"pg_catalog.set_config({name}, {value}, false)" for name, value in pairs)
        await self.query(f"SELECT {', '.join(calls)}")

    async def read_role_settings(self, role: str | None = None) -> dict[str, str]:
        """Return the settings that a role gets in this database.  Default: the database's owner.

        The server's defaults come from this connection, so it must not have set any at its login.
        """
        name = role or str(await self.query_value(_OWNER))
        stored = await self.query_column(_build_stored_settings_query(name))
        return merge_settings(await self.query(_DEFAULTS), stored, name)

    async def adopt_settings(self, own: Mapping[str, str]) -> list[str]:
        """Change to the user's settings.  Return the names that are not among ours."""
        taken = list[str]()
        for name in own.keys() - EXACT_TEXT.keys():
            # A login skips an invalid value too, such as a missing text search configuration.
            with suppress(psycopg.DataError, psycopg.ProgrammingError):
                async with self.link.transaction():
                    await self.set_settings({name: own[name]})
                taken.append(name)
        await self.set_settings({name: own.get(name, value) for name, value in EXACT_TEXT.items()})
        return taken

    @asynccontextmanager
    async def use_settings(self, own: Mapping[str, str]) -> AsyncIterator[None]:
        """Run a block under the user's settings, as a transaction or a savepoint.

        Raises PostgresError in a superuser's session: the user's `search_path` chooses the code.
        """
        is_superuser = "SELECT rolsuper FROM pg_roles WHERE rolname = session_user"
        if await self.query_value(is_superuser):
            raise PostgresError("a superuser's session must not use a database's own settings")
        async with self.link.transaction():
            taken = await self.adopt_settings(own)
            yield
            await self.set_settings(EXACT_TEXT)
            # The next block may be another owner's.  NULL resets a setting.
            await self.query(*(t"SELECT set_config({name}, NULL, false)" for name in taken))
