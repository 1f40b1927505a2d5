"""Opens every connection to PostgreSQL.  A test in tests/house keeps that so.

A database's owner can store settings for all of its sessions, and can fill its schemas.  With the
owner's `search_path`, a query of ours could call the owner's function in place of a built-in one.
So the sessions of the superuser and of our other lasting roles always get `PINNED`.
"""

import asyncio
from typing import Any, Final

from psycopg import AsyncConnection, pq
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from flightmode.errors import ServerRefusedConnection
from flightmode.postgres.settings import MONITOR, REWIND, SUPERUSER, PostgresConfig
from flightmode.postgres.sql.lenient_text_decoding import use_lenient_decoding

Connection = AsyncConnection[tuple[Any, ...]]

PINNED: Final = "-c search_path=pg_catalog -c role=none -c standard_conforming_strings=on"
"""Options of a login beat stored settings.  The last one decides where a quoted text ends."""
FOR_OPERATOR: Final = "-c search_path= -c standard_conforming_strings=on"
"""For a person's psql.  With an empty path, a CREATE without a schema can't land in pg_catalog."""
_PRIVILEGED: Final = (SUPERUSER, MONITOR, REWIND)
_CONNECT_S: Final = 10


async def connect(where: str = "", **words: Any) -> Connection:
    """Connect to a server or a proxy of ours, in autocommit mode.  Raises psycopg.Error.

    The arguments are those of psycopg.  The connection decodes any text.
    """
    given = conninfo_to_dict(where) | words
    if given.get("user", SUPERUSER) not in _PRIVILEGED:
        return use_lenient_decoding(await connect_as_client(where, **words))
    words["options"] = f"{given.get('options', '')} {PINNED}"
    return await _use_database_encoding(await connect_as_client(where, **words))


async def connect_as_client(where: str, **words: Any) -> Connection:
    """Connect with a login of the user's, in autocommit mode.  Raises psycopg.Error.

    It adds no options, because a pooler in front of an import's source may refuse them.
    """
    return await AsyncConnection.connect(where, autocommit=True, **words)


async def connect_with_raw_names(
    config: PostgresConfig, database: bytes, user: str, options: str, password: str | None = None
) -> Connection:
    """Connect through libpq itself, because psycopg accepts only names in UTF-8.

    Raises ServerUnwilling.
    """
    is_privileged = user in _PRIVILEGED
    where = make_conninfo(
        host=str(config.socket_dir),
        port=config.port,
        user=user,
        password=password,
        application_name="flightmode",
        options=f"{options} {PINNED}" if is_privileged else options,
        connect_timeout=_CONNECT_S,
    )
    name = database.replace(b"\\", b"\\\\").replace(b"'", b"\\'")
    wire = await asyncio.to_thread(pq.PGconn.connect, b"%s dbname='%s'" % (where.encode(), name))
    if wire.status != pq.ConnStatus.OK:
        raise ServerRefusedConnection(wire.error_message.decode(errors="replace").strip())
    wire.nonblocking = 1
    link: Connection = AsyncConnection(wire)
    await link.set_autocommit(True)
    return await _use_database_encoding(link) if is_privileged else use_lenient_decoding(link)


async def _use_database_encoding(link: Connection) -> Connection:
    """Use the database's encoding, whatever its owner has stored.

    A conversion fails a whole query for one name.  It can also change what the server has quoted:
    Shift JIS turns a yen sign into a backslash.
    """
    try:
        own = link.pgconn.parameter_status(b"server_encoding")
        if own is not None and own != link.pgconn.parameter_status(b"client_encoding"):
            await link.execute(t"SET client_encoding = {own.decode():l}")
        return use_lenient_decoding(link)
    except BaseException:
        await link.close()
        raise
