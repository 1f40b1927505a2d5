"""Creates Flightmode's roles and slots on a primary.  Each role gets only the rights it needs."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, LiteralString

import structlog
from psycopg import sql

from flightmode.errors import ServerRefusedConnection
from flightmode.postgres.settings import (
    APPLICATION,
    MONITOR,
    REPLICATION,
    REWIND,
    PostgresConfig,
    member_of_slot,
    member_slot_name,
)
from flightmode.postgres.sql import queries, scram_verifier
from flightmode.postgres.sql.connection import (
    GONE_ALREADY,
    HOME,
    THERE_ALREADY,
    Connection,
    fetch_rows,
    run_idempotent_ddl,
)
from flightmode.postgres.sql.force_password_change import build_forced_alter_role
from flightmode.postgres.system.password_files import OWN, read_password

_log = structlog.get_logger("postgres.roles")


@dataclass(frozen=True, slots=True)
class _Role:
    secret: str
    """The name of the file with its password."""
    attributes: LiteralString


_OPEN: Final = "LOGIN CONNECTION LIMIT -1 VALID UNTIL 'infinity'"
"""Also undoes a connection limit or an expiry date that somebody has set on all roles."""
_ROLES: Final = {
    REPLICATION: _Role(OWN[REPLICATION], f"{_OPEN} REPLICATION"),
    REWIND: _Role(OWN[REWIND], _OPEN),
    MONITOR: _Role(OWN[MONITOR], _OPEN),
    APPLICATION: _Role("app", "LOGIN"),
}
_GIVEN: Final = "flightmode_app"
"""A role without login that stores the last password that Flightmode gave to `app`, where only a
superuser can read it.  The operator may have changed the password of `app` since."""

_ACT_S: Final = 5.0
_COPIES_S: Final = 60.0

REMARK: Final = "made by Flightmode"
"""The comment on a role that we made."""


async def ensure_postgres_database(connection: Connection) -> None:
    """Create the database `postgres` if it is missing, or reopen it if it refuses connections.

    pg_rewind, the proxy and most other tools need it too.
    """
    rows = await fetch_rows(connection, queries.TAKES_LOGINS, (HOME,), within_s=_ACT_S)
    if not rows:
        await fetch_rows(connection, queries.MAKE_HOME, within_s=_COPIES_S)
    elif not rows[0][0]:
        await fetch_rows(connection, queries.OPEN_HOME, within_s=_ACT_S)


async def ensure_roles(connection: Connection, config: PostgresConfig) -> None:
    """Create our roles, or set their passwords from the files.  May be repeated.

    Only the SCRAM verifier is sent, so that no password reaches the server's log.  A role `app`
    from an adopted server keeps its password, because its clients use it.  So does one whose
    password was changed with ALTER ROLE, until the password file changes.
    """
    # A failure at `app` must not roll back the passwords that the standbys need.
    for names in ([*OWN], [APPLICATION]):
        await fetch_rows(connection, queries.LOCK_ROLES, within_s=_ACT_S)
        await _create_or_update_roles(connection, config, names)
        if MONITOR in names:
            for grant in (queries.MONITOR_GRANT, *queries.REWIND_GRANTS):
                await fetch_rows(connection, grant, within_s=_ACT_S)
        # After a failure the connection ends, and the lock with it.
        await fetch_rows(connection, queries.UNLOCK_ROLES, within_s=_ACT_S)


async def _create_or_update_roles(connection: Connection, config: PostgresConfig, names: Iterable[str]) -> None:
    rows = await fetch_rows(connection, queries.ROLES, ([*_ROLES, _GIVEN],), within_s=_ACT_S)
    there = {name: (remark, secret) for name, remark, secret in rows}
    for role in names:
        wanted = _ROLES[role]
        secret = read_password(config, wanted.secret)
        if role == APPLICATION and role in there:
            given = there.get(_GIVEN, ("", None))[1]
            if there[role][0] != REMARK or scram_verifier.matches_password(given, secret):
                continue
        await _create_or_alter_role(connection, role, wanted.attributes, secret, new=role not in there)
        if role == APPLICATION:
            await _create_or_alter_role(connection, _GIVEN, "NOLOGIN", secret, new=_GIVEN not in there)


async def _create_or_alter_role(
    connection: Connection, role: str, attributes: LiteralString, secret: str, *, new: bool
) -> None:
    made = connection.pgconn.encrypt_password(secret.encode(), role.encode(), b"scram-sha-256")
    verb = t"CREATE" if new else t"ALTER"
    statement = t"{verb:q} ROLE {role:i} {sql.SQL(attributes):q} PASSWORD {made.decode():l}"
    await fetch_rows(connection, statement if new else build_forced_alter_role(role, statement), within_s=_ACT_S)
    if new:
        await fetch_rows(connection, t"COMMENT ON ROLE {role:i} IS {REMARK:l}", within_s=_ACT_S)


def are_roles_intact(config: PostgresConfig, found: Mapping[str, str | None]) -> bool:
    """Whether the other nodes can log in with our roles.  `found` comes from `queries.FIT_ROLES`.

    Somebody may have dropped a role, changed its password or let it expire.  A streaming standby
    would continue, but could not reconnect after its next restart.
    """
    return all(scram_verifier.matches_password(found.get(role), read_password(config, OWN[role])) for role in OWN)


async def restore_superuser_login(connection: Connection, within_s: float) -> None:
    """Restore the login of the role `postgres`, which hardening scripts lock or rename.

    Only an open session can repair that.  After the next restart, no agent could log in.
    """
    ((shut_out, exists),) = await fetch_rows(connection, queries.SHUT_OUT, within_s=within_s)
    if shut_out:
        _log.warning("the role postgres could no longer log in, and Flightmode needs it")
        with suppress(ServerRefusedConnection):
            # A transaction locks the role, or we are no superuser.  The next audit tries again.
            await fetch_rows(connection, queries.LET_IN if exists else queries.MAKE_US, within_s=within_s)


async def sync_replication_slots(connection: Connection, members: tuple[str, ...]) -> None:
    """Keep exactly one slot for each member.  A member recreates its own invalidated slot.

    Other people's slots stay, because a backup host may only be away for a while.
    """
    rows = await fetch_rows(connection, queries.SLOTS, within_s=_ACT_S)
    wanted = {member_slot_name(member) for member in members}
    for name, active, _ in rows:
        if member_of_slot(name) is not None and name not in wanted and not active:
            await run_idempotent_ddl(connection, queries.DROP_SLOT, (name,), done=GONE_ALREADY, within_s=_ACT_S)
    for name in sorted(wanted - {row[0] for row in rows}):
        # A returning standby may create its slot at the same moment.
        await run_idempotent_ddl(connection, queries.CREATE_SLOT, (name,), done=THERE_ALREADY, within_s=_ACT_S)
