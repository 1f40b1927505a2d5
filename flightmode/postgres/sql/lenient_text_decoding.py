"""Connections that decode all of PostgreSQL's text, whatever its encoding.

Names of databases and roles are shared by all databases, and stored in the encoding of the one
where they were created (manual, 24.3.3).  So a name may be invalid in another encoding.  A server
that was created without a locale has no encoding at all, and psycopg returns bytes there.
"""

import json
from typing import Any

from psycopg import AsyncConnection, BaseConnection
from psycopg.abc import Buffer
from psycopg.adapt import Loader

UNREADABLE = "\N{REPLACEMENT CHARACTER}"
"""Replaces undecodable bytes in a name.  Such a name can't be used to connect."""
TEXT_TYPES: tuple[str | int, ...] = ("text", "name", "varchar", "bpchar", '"char"', 0)
"""The types that psycopg loads as bytes from SQL_ASCII.  0 stands for each type it doesn't know."""


class _LenientTextLoader(Loader):
    """Loads text, with `UNREADABLE` in place of undecodable bytes."""

    def load(self, data: Buffer) -> str:
        encoding = "utf-8" if self.connection is None else encoding_of(self.connection)
        return bytes(data).decode(encoding, errors="replace")


class _LenientJsonLoader(_LenientTextLoader):
    """Loads JSON likewise.  `set_json_loads` would make classes for each connection, which psycopg never frees."""

    def load(self, data: Buffer) -> Any:
        return json.loads(super().load(data))


def encoding_of(connection: BaseConnection[Any]) -> str:
    """Return the connection's encoding.  For SQL_ASCII, assume UTF-8, which is what people type."""
    encoding = connection.info.encoding
    return "utf-8" if encoding == "ascii" else encoding


def use_lenient_decoding(connection: AsyncConnection[tuple[Any, ...]]) -> AsyncConnection[tuple[Any, ...]]:
    """Make the connection decode any text, and return it."""
    for name in TEXT_TYPES:
        connection.adapters.register_loader(name, _LenientTextLoader)
    for name in ("json", "jsonb"):
        connection.adapters.register_loader(name, _LenientJsonLoader)
    return connection
