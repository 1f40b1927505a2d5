"""Our roles and slots on a primary; each only what its work needs."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, LiteralString

import structlog
from psycopg import sql

from flightmode.errors import ServerUnwilling
from flightmode.postgres.settings import (
    APPLICATION,
    MONITOR,
    REPLICATION,
    REWIND,
    PostgresConfig,
    member_of,
    name_of,
)
from flightmode.postgres.sql import queries, scram_verifier
from flightmode.postgres.sql.connection import (
    GONE_ALREADY,
    HOME,
    THERE_ALREADY,
    Connection,
    bring_about,
    fetch,
)
from flightmode.postgres.system.password_files import OWN, password

_log = structlog.get_logger("postgres.roles")


@dataclass(frozen=True, slots=True)
class _Role:
    secret: str
    """The file of its password."""
    attributes: LiteralString


_OPEN: Final = "LOGIN CONNECTION LIMIT -1 VALID UNTIL 'infinity'"
"""Also after somebody has given each role a limit, or an end."""
_ROLES: Final = {
    REPLICATION: _Role(OWN[REPLICATION], f"{_OPEN} REPLICATION"),
    REWIND: _Role(OWN[REWIND], _OPEN),
    MONITOR: _Role(OWN[MONITOR], _OPEN),
    APPLICATION: _Role("app", "LOGIN"),
}
_GIVEN: Final = "flightmode_app"
"""Nobody logs in as this one.  It keeps the password that `app` was given last, where only a
superuser reads it: a person may have changed the one of `app` since."""

_ACT_S: Final = 5.0
_COPIES_S: Final = 60.0

_REMARK: Final = "made by Flightmode"
"""The comment on a role that we made."""


async def make_home(connection: Connection) -> None:
    """The database `postgres`, where it was dropped or closed, or an adopted server never had it.

    Not only we look for it: so do pg_rewind, the proxy, and most tools of other people.
    """
    rows = await fetch(connection, queries.TAKES_LOGINS, (HOME,), within_s=_ACT_S)
    if not rows:
        await fetch(connection, queries.MAKE_HOME, within_s=_COPIES_S)
    elif not rows[0][0]:
        await fetch(connection, queries.OPEN_HOME, within_s=_ACT_S)


async def make_roles(connection: Connection, config: PostgresConfig) -> None:
    """Make them, or set their passwords to what the files say; may be repeated.

    What is sent is the SCRAM verifier: a password must not stand in the server's log.
    A role `app` that an adopted server brought along keeps its password: its clients know it.  So
    does one whose password was changed with ALTER ROLE, until the file says another one.
    """
    await fetch(connection, queries.LOCK_ROLES, within_s=_ACT_S)
    await _make_roles(connection, config)
    # After a failure the connection ends, and the lock with it.
    await fetch(connection, queries.UNLOCK_ROLES, within_s=_ACT_S)


async def _make_roles(connection: Connection, config: PostgresConfig) -> None:
    rows = await fetch(connection, queries.ROLES, ([*_ROLES, _GIVEN],), within_s=_ACT_S)
    there = {name: (remark, secret) for name, remark, secret in rows}
    for role, wanted in _ROLES.items():
        secret = password(config, wanted.secret)
        if role == APPLICATION and role in there:
            given = there.get(_GIVEN, ("", None))[1]
            if there[role][0] != _REMARK or scram_verifier.is_of(given, secret):
                continue
        await _set(connection, role, wanted.attributes, secret, new=role not in there)
        if role == APPLICATION:
            await _set(connection, _GIVEN, "NOLOGIN", secret, new=_GIVEN not in there)
    for grant in (queries.MONITOR_GRANT, *queries.REWIND_GRANTS):
        await fetch(connection, grant, within_s=_ACT_S)


async def _set(
    connection: Connection, role: str, attributes: LiteralString, secret: str, *, new: bool
) -> None:
    made = connection.pgconn.encrypt_password(secret.encode(), role.encode(), b"scram-sha-256")
    statement = sql.SQL("{} ROLE {} {} PASSWORD {}").format(
        sql.SQL("CREATE" if new else "ALTER"),
        sql.Identifier(role),
        sql.SQL(attributes),
        sql.Literal(made.decode()),
    )
    await fetch(connection, statement, within_s=_ACT_S)
    if new:
        remark = sql.SQL("COMMENT ON ROLE {} IS {}")
        comment = remark.format(sql.Identifier(role), sql.Literal(_REMARK))
        await fetch(connection, comment, within_s=_ACT_S)


def are_as_made(config: PostgresConfig, found: Mapping[str, str | None]) -> bool:
    """Whether the other nodes can come in by them.  `found`: as `queries.FIT_ROLES` tells.

    Somebody may have dropped one, or given each role a new password or an end.  A standby that
    streams goes on all the same, and would not come back after its next restart.
    """
    return all(scram_verifier.is_of(found.get(role), password(config, OWN[role])) for role in OWN)


async def stay(connection: Connection, within_s: float) -> None:
    """Keep the role that we come in as: hardened servers lock or rename it.

    Only who is in already can help, and no agent gets in after the next restart.
    """
    ((shut_out, exists),) = await fetch(connection, queries.SHUT_OUT, within_s=within_s)
    if shut_out:
        _log.warning("the role postgres could no longer log in, and Flightmode needs it")
        with suppress(ServerUnwilling):
            # Somebody's transaction holds it, or we are no superuser: asked for again later.
            await fetch(
                connection, queries.LET_IN if exists else queries.MAKE_US, within_s=within_s
            )


async def make_slots(connection: Connection, members: tuple[str, ...]) -> None:
    """Exactly one slot for each member; one that holds nothing any more is left to its owner.

    What is not ours stays: a backup host may be away for a while.
    """
    rows = await fetch(connection, queries.SLOTS, within_s=_ACT_S)
    wanted = {name_of(member) for member in members}
    for name, active, _ in rows:
        if member_of(name) is not None and name not in wanted and not active:
            await bring_about(
                connection, queries.DROP_SLOT, (name,), done=GONE_ALREADY, within_s=_ACT_S
            )
    for name in sorted(wanted - {row[0] for row in rows}):
        # A standby that comes back drops its slot, and makes it again.
        await bring_about(
            connection, queries.CREATE_SLOT, (name,), done=THERE_ALREADY, within_s=_ACT_S
        )
