"""Takes the ways to superuser from a staging copy's roles, and gives some of them a password."""

import os
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from flightmode.errors import RequestWrong
from flightmode.postgres.settings import APPLICATION
from flightmode.postgres.sql.connection import Connection, fetch_rows

NO_FILE_FUNCTIONS: Final = """
DO $$ DECLARE one record; BEGIN
  FOR one IN SELECT p.oid::regprocedure AS name, a.grantee
    FROM pg_proc AS p CROSS JOIN aclexplode(p.proacl) AS a
    WHERE a.grantee <> p.proowner AND p.proname IN ('lo_import', 'lo_export', 'pg_read_file',
      'pg_read_binary_file', 'pg_file_write', 'pg_file_rename', 'pg_file_unlink',
      'dblink_connect_u')
  LOOP
    EXECUTE format('REVOKE ALL ON ROUTINE %s FROM %s CASCADE', one.name,
      CASE one.grantee WHEN 0 THEN 'PUBLIC' ELSE one.grantee::regrole::text END);
  END LOOP;
END $$;
"""
"""Revokes, in one database, the functions that act as the server's system user."""

FILE_ROLES: Final = "('pg_execute_server_program', 'pg_read_server_files', 'pg_write_server_files')"
MIGHTY: Final = f"(SELECT oid FROM pg_authid WHERE rolsuper OR rolname IN {FILE_ROLES})"
_LOSERS: Final = f"""
SELECT DISTINCT rolname FROM pg_auth_members AS m JOIN pg_authid AS a ON a.oid = m.member
WHERE roleid IN {MIGHTY} AND NOT rolsuper ORDER BY 1
"""
_DEMOTE: Final = f"""
DO $$ DECLARE one regrole; held record; BEGIN
  FOR one IN SELECT member FROM pg_auth_members AS m JOIN pg_authid AS a ON a.oid = m.roleid
    WHERE rolsuper
  LOOP
    EXECUTE format('GRANT pg_read_all_data, pg_write_all_data TO %s', one);
  END LOOP;
  DELETE FROM pg_auth_members WHERE roleid IN {MIGHTY};
  FOR held IN SELECT parname, grantee, privilege_type FROM pg_parameter_acl CROSS JOIN aclexplode(paracl)
    WHERE grantee <> 10 AND (privilege_type = 'ALTER SYSTEM' OR parname ~ '_librar(y|ies)')
  LOOP
    EXECUTE format('REVOKE %s ON PARAMETER %I FROM %s CASCADE', held.privilege_type, held.parname,
      CASE held.grantee WHEN 0 THEN 'PUBLIC' ELSE held.grantee::regrole::text END);
  END LOOP;
  UPDATE pg_authid SET rolpassword = NULL WHERE rolsuper;
  UPDATE pg_authid SET rolreplication = false,
    rolcreaterole = rolcreaterole AND current_setting('server_version_num')::int >= 160000
  WHERE NOT rolsuper;
END $$
"""
"""A member of a superuser keeps its access to the rows.  Before PostgreSQL 16, CREATEROLE may
grant pg_execute_server_program to itself (manual, "Role Attributes").  Some settings name a program
or a library.  10 is the superuser that owns all settings."""

_LOGINS: Final = """
SELECT oid, namesend(rolname), rolpassword FROM pg_authid
WHERE rolcanlogin AND NOT rolsuper AND NOT starts_with(rolname, 'flightmode_')
"""
_PASSWORD: Final = "UPDATE pg_authid SET rolpassword = %s, rolvaliduntil = NULL WHERE oid = %s"
_OWNED: Final = """
SELECT namesend(datname), namesend(pg_get_userbyid(datdba)) FROM pg_database
WHERE datallowconn AND datconnlimit <> -2 AND NOT datistemplate AND datname <> 'postgres'
ORDER BY datname
"""


@dataclass(frozen=True, slots=True)
class StagingLogins:
    """The roles that can log in to a copy.  Names are raw bytes, decoded like file names."""

    secrets: dict[str, str]
    """For each role: the password, or the verifier if the scrub file has set another."""
    databases: tuple[tuple[str, str], ...]
    """Each database, with the role for its URL."""


async def revoke_superuser_access(link: Connection) -> list[str]:
    """Leave no role that can become a superuser.  Return the roles that lost a membership."""
    losers = [name for (name,) in await fetch_rows(link, _LOSERS, within_s=None)]
    await fetch_rows(link, _DEMOTE, within_s=None)
    return losers


async def check_logins(link: Connection, roles: Collection[str]) -> None:
    """Raise RequestWrong if one of these roles can't get the copy's password."""
    able = {os.fsdecode(name) for _, name, _ in await fetch_rows(link, _LOGINS, within_s=None)}
    for role in roles:
        if role not in able:
            text = f"--role {role!r}: there is no such login role, or it is a superuser"
            raise RequestWrong(text, hint="flightmode staging up --help")


async def grant_logins(link: Connection, password: str, also: Collection[str]) -> StagingLogins:
    """Give the password to `app`, the owners of databases, and the roles in `also`.

    A role keeps a password that the scrub file has set.
    """
    owned = [tuple(map(os.fsdecode, row)) for row in await fetch_rows(link, _OWNED, within_s=None)]
    needed = {APPLICATION, *also, *(owner for _, owner in owned)}
    secrets = dict[str, str]()
    for oid, name, secret in await fetch_rows(link, _LOGINS, within_s=None):
        role = os.fsdecode(name)
        if secret is not None:
            secrets[role] = secret
        elif role in needed:
            # The role name can be empty: only md5 hashes it with the password.
            made = link.pgconn.encrypt_password(password.encode(), b"", b"scram-sha-256")
            await fetch_rows(link, _PASSWORD, (made.decode(), oid), within_s=None)
            secrets[role] = password
    # An owner may be a superuser, or a role that can't log in.
    usable = (name for name in (*also, APPLICATION) if name in secrets)
    other = next(usable, APPLICATION)
    return StagingLogins(secrets, tuple((name, by if by in secrets else other) for name, by in owned))
