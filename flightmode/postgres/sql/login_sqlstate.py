"""The SQLSTATE of a refused login, which libpq does not pass on.

Its words are in the language of the server, so they can't be told apart.
"""

import asyncio
import struct
from contextlib import suppress
from typing import Final

from flightmode.postgres.settings import SUPERUSER, PostgresConfig

NO_DATABASE: Final = ("3D000", "55000")
"""There is no database of that name, or it takes no connections."""
_NOT_NOW: Final = "57P03"
"""It starts up, or shuts down."""
_NO_ROOM: Final = "53"
_PROTOCOL: Final = 3 << 16
_LONGEST: Final = 30000
_ASKS_S: Final = 0.3


def is_full(sqlstate: str) -> bool:
    """Whether a server has no room for one more connection, and goes on with those that it has."""
    return sqlstate.startswith(_NO_ROOM)


def passes(sqlstate: str) -> bool:
    """Whether it only starts up or shuts down."""
    return sqlstate == _NOT_NOW


async def sqlstate_of(config: PostgresConfig, database: str) -> str:
    """Why a login is refused now; empty if it is not, or nobody answers in time."""
    path = str(config.socket_dir / f".s.PGSQL.{config.port}")
    with suppress(OSError, TimeoutError, asyncio.IncompleteReadError):
        async with asyncio.timeout(_ASKS_S):
            reader, writer = await asyncio.open_unix_connection(path)
            try:
                writer.write(_hello(database))
                return await _refused(reader)
            finally:
                writer.close()
    return ""


def _hello(database: str) -> bytes:
    """StartupMessage (manual, 55.7 "Message Formats")."""
    words = ("user", SUPERUSER, "database", database, "application_name", "flightmode", "")
    body = struct.pack("!i", _PROTOCOL) + b"".join(each.encode() + b"\0" for each in words)
    return struct.pack("!i", len(body) + 4) + body


async def _refused(reader: asyncio.StreamReader) -> str:
    while True:
        kind, length = struct.unpack("!ci", await reader.readexactly(5))
        if kind == b"E" and not 4 <= length <= _LONGEST:
            # A postmaster that can't fork says so in bare text (postmaster.c).
            return f"{_NO_ROOM}000"
        body = await reader.readexactly(length - 4)
        if kind == b"E":
            fields = (each.decode(errors="replace") for each in body.split(b"\0") if each)
            return next((each[1:] for each in fields if each[0] == "C"), "")
        if kind == b"Z" or (kind == b"R" and body[:4] != b"\0\0\0\0"):
            return ""
