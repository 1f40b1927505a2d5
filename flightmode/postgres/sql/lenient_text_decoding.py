"""Connections that decode all of PostgreSQL's text, whatever its encoding.

Names of databases and roles are shared by all databases, and stored in the encoding of the one
where they were created (manual, 24.3.3).  So a name may be invalid in another encoding.  A server
that was created without a locale has no encoding at all, and psycopg returns bytes there.
"""

import json
from functools import partial
from typing import Any

from psycopg import AsyncConnection, BaseConnection
from psycopg.abc import Buffer
from psycopg.adapt import Loader
from psycopg.types.json import set_json_loads

UNREADABLE = "\N{REPLACEMENT CHARACTER}"
"""Replaces undecodable bytes in a name.  Such a name can't be used to connect."""
TEXT_TYPES: tuple[str | int, ...] = ("text", "name", "varchar", "bpchar", '"char"', 0)
"""The types that psycopg loads as bytes from SQL_ASCII.  0 stands for each type it doesn't know."""


class _LenientTextLoader(Loader):
    """Loads text, with `UNREADABLE` in place of undecodable bytes."""

    def load(self, data: Buffer) -> str:
        return _decode_text("utf-8" if self.connection is None else encoding_of(self.connection), data)


def encoding_of(connection: BaseConnection[Any]) -> str:
    """Return the connection's encoding.  For SQL_ASCII, assume UTF-8, which is what people type."""
    encoding = connection.info.encoding
    return "utf-8" if encoding == "ascii" else encoding


def _decode_text(encoding: str, data: Buffer) -> str:
    return bytes(data).decode(encoding, errors="replace")


def _decode_json(encoding: str, document: str | bytes) -> Any:
    return json.loads(document if isinstance(document, str) else _decode_text(encoding, document))


def use_lenient_decoding(connection: AsyncConnection[tuple[Any, ...]]) -> AsyncConnection[tuple[Any, ...]]:
    """Make the connection decode any text, and return it."""
    for name in TEXT_TYPES:
        connection.adapters.register_loader(name, _LenientTextLoader)
    set_json_loads(partial(_decode_json, encoding_of(connection)), connection)
    return connection
