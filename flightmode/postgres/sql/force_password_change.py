"""Builds the statement that changes a role's password, also against that role's will.  Pure.

Every role may change its own password.  While that transaction is open, nobody else can.  A thief
could keep the stolen password that way.
"""

from string.templatelib import Template
from typing import Final

from psycopg import sql

_FORCE: Final = """
DECLARE usual text := current_setting('lock_timeout');
BEGIN
  FOR try IN 0..20 LOOP
    BEGIN
      PERFORM set_config('lock_timeout', CASE try WHEN 0 THEN '500ms' ELSE '100ms' END, true);
      EXECUTE {statement};
      PERFORM set_config('lock_timeout', usual, true);
      RETURN;
    EXCEPTION WHEN lock_not_available OR internal_error THEN
      PERFORM pg_stat_clear_snapshot();
      PERFORM pg_terminate_backend(pid) FROM pg_stat_activity JOIN pg_roles AS r ON r.oid = usesysid
      WHERE NOT rolsuper AND pg_has_role(r.oid, {role}::name, 'MEMBER') AND pid IN (
        SELECT pid FROM pg_locks
        WHERE relation = 'pg_authid'::regclass AND mode = 'RowExclusiveLock');
    END;
  END LOOP;
  RAISE 'an open or a prepared transaction is changing the role %', {role}
    USING ERRCODE = 'lock_not_available';
END
"""
"""`internal_error` is "tuple concurrently updated": the other transaction has committed."""


def build_forced_alter_role(role: str, statement: Template) -> Template:
    """Wrap an ALTER ROLE, so that it ends the role's own sessions that hold it up."""
    body = sql.SQL(_FORCE).format(statement=sql.as_string(statement), role=role)
    return t"DO {body.as_string():l}"
