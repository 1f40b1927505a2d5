"""Gets the SQLSTATE of a refused login, which libpq doesn't expose.

The message can't be matched instead, because it is in the server's language.
"""

import asyncio
import struct
from contextlib import suppress
from typing import Final

from flightmode.postgres.settings import SUPERUSER, PostgresConfig

NO_DATABASE: Final = ("3D000", "55000")
"""The database doesn't exist, or doesn't accept connections."""
_NOT_NOW: Final = "57P03"
"""The server is starting up or shutting down."""
_NO_ROOM: Final = "53"
_PROTOCOL: Final = 3 << 16
_LONGEST: Final = 30000
_ASKS_S: Final = 0.3


def is_out_of_connections(sqlstate: str) -> bool:
    """Whether the server is out of connections, and still serves the existing ones."""
    return sqlstate.startswith(_NO_ROOM)


def is_temporary_refusal(sqlstate: str) -> bool:
    """Whether the refusal is temporary, because the server is starting up or shutting down."""
    return sqlstate == _NOT_NOW


async def probe_login_sqlstate(config: PostgresConfig, database: str) -> str:
    """Try a login and return the SQLSTATE of the refusal.

    Empty on success or without an answer.
    """
    path = str(config.socket_dir / f".s.PGSQL.{config.port}")
    with suppress(OSError, TimeoutError, asyncio.IncompleteReadError):
        async with asyncio.timeout(_ASKS_S):
            reader, writer = await asyncio.open_unix_connection(path)
            try:
                writer.write(_build_startup_message(database))
                return await _read_refusal_sqlstate(reader)
            finally:
                writer.close()
    return ""


def _build_startup_message(database: str) -> bytes:
    """StartupMessage (manual, 55.7 "Message Formats")."""
    words = ("user", SUPERUSER, "database", database, "application_name", "flightmode", "")
    body = struct.pack("!i", _PROTOCOL) + b"".join(each.encode() + b"\0" for each in words)
    return struct.pack("!i", len(body) + 4) + body


async def _read_refusal_sqlstate(reader: asyncio.StreamReader) -> str:
    while True:
        kind, length = struct.unpack("!ci", await reader.readexactly(5))
        if kind == b"E" and not 4 <= length <= _LONGEST:
            # A postmaster that can't fork sends its error as plain text (postmaster.c).
            return f"{_NO_ROOM}000"
        body = await reader.readexactly(length - 4)
        if kind == b"E":
            fields = (each.decode(errors="replace") for each in body.split(b"\0") if each)
            return next((each[1:] for each in fields if each[0] == "C"), "")
        if kind == b"Z" or (kind == b"R" and body[:4] != b"\0\0\0\0"):
            return ""
