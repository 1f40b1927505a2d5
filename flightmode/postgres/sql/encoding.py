"""Connections that decode all of PostgreSQL's text, whatever its encoding.

The names of databases and roles are stored once for all databases, as the bytes that the encoding
of some database had for them (manual, 24.3.3).  So a name may be no text in any other encoding.
And a server that was made without a locale has no encoding at all: psycopg reads bytes there.
"""

import json
from functools import partial
from typing import Any

from psycopg import AsyncConnection, BaseConnection
from psycopg.abc import Buffer
from psycopg.adapt import Loader
from psycopg.types.json import set_json_loads

UNREADABLE = "\N{REPLACEMENT CHARACTER}"
"""Stands in a name for what is no text.  Nobody can connect to a database by such a name."""


class _Forgiving(Loader):
    """Text, with `UNREADABLE` for what is none."""

    def load(self, data: Buffer) -> str:
        return _text("utf-8" if self.connection is None else encoding_of(self.connection), data)


def encoding_of(connection: BaseConnection[Any]) -> str:
    """psycopg says ascii of a database without an encoding; people type UTF-8 there."""
    encoding = connection.info.encoding
    return "utf-8" if encoding == "ascii" else encoding


def _text(encoding: str, data: Buffer) -> str:
    return bytes(data).decode(encoding, errors="replace")


def _json(encoding: str, document: str | bytes) -> Any:
    return json.loads(document if isinstance(document, str) else _text(encoding, document))


async def linked(where: str = "", **words: Any) -> AsyncConnection[tuple[Any, ...]]:
    """A connection in autocommit mode.  `where`, `words`: as for psycopg, which raises its own.

    It has the encoding of its database: to any other one PostgreSQL converts, and refuses a whole
    answer for one name that it can't convert.
    """
    connection = await AsyncConnection.connect(where, autocommit=True, **words)
    for name in ("text", "name", "varchar", "bpchar"):
        connection.adapters.register_loader(name, _Forgiving)
    set_json_loads(partial(_json, encoding_of(connection)), connection)
    return connection
