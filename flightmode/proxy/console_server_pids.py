"""Asks the proxy's console which of the primary's sessions belong to each pool."""

import asyncio
import struct
from collections import defaultdict
from contextlib import closing
from pathlib import Path
from typing import Final

ServerPids = dict[tuple[str, str], list[int]]
"""The pids of each pool, by its database and user."""

_WITHIN_S: Final = 1.0
_LOGIN: Final = struct.pack("!HH", 3, 0) + b"user\0flightmode\0database\0flightmode\0\0"
_QUERY: Final = b"SHOW SERVERS\0"
_COLUMN_TAIL_BYTES: Final = 18
"""What follows the name of a column in RowDescription."""


async def fetch_server_pids(console_socket: Path, primary: str) -> ServerPids:
    """Return the pids of the connections to this node.  Raises OSError, EOFError."""
    async with asyncio.timeout(_WITHIN_S):
        reader, writer = await asyncio.open_unix_connection(console_socket)
        with closing(writer):
            writer.write(_add_length(_LOGIN))
            await _read_rows(reader)
            writer.write(b"Q" + _add_length(_QUERY))
            servers = await _read_rows(reader)
            writer.write(b"X" + _add_length(b""))
    pids: ServerPids = defaultdict(list)
    for server in servers:
        if server["node"] == primary and server["remote_pid"]:
            pids[server["database"], server["user"]].append(int(server["remote_pid"]))
    return pids


def _add_length(body: bytes) -> bytes:
    return struct.pack("!i", len(body) + 4) + body


async def _read_rows(reader: asyncio.StreamReader) -> list[dict[str, str]]:
    """Read up to ReadyForQuery."""
    columns: list[str] = []
    rows: list[dict[str, str]] = []
    while True:
        kind, length = struct.unpack("!ci", await reader.readexactly(5))
        body = await reader.readexactly(length - 4)
        if kind == b"Z":
            return rows
        if kind == b"E":
            raise ConnectionError(f"the console has refused: {body!r}")
        if kind == b"T":
            columns = _parse_columns(body)
        elif kind == b"D":
            rows.append(dict(zip(columns, _parse_cells(body), strict=True)))


def _parse_columns(body: bytes) -> list[str]:
    names = []
    rest = body[2:]
    while rest:
        name, _, rest = rest.partition(b"\0")
        names.append(name.decode())
        rest = rest[_COLUMN_TAIL_BYTES:]
    return names


def _parse_cells(body: bytes) -> list[str]:
    """NULL becomes an empty text."""
    cells = []
    rest = body[2:]
    while rest:
        end = 4 + max(int.from_bytes(rest[:4], "big", signed=True), 0)
        cells.append(rest[4:end].decode(errors="replace"))
        rest = rest[end:]
    return cells
