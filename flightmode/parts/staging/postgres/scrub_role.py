"""The role that takes the superuser's place while a staging copy is scrubbed.

A scrub fires the application's triggers, and runs the functions of its checks and indexes.  So this
role may change all rows and ordinary roles of the copy, but can reach neither programs nor files.
"""

import re
from typing import Final

from flightmode.parts.staging.postgres.demote_roles_grant_logins import FILE_ROLES, NO_FILE_FUNCTIONS
from flightmode.parts.staging.postgres.remove_production_secrets import run_psql_script
from flightmode.postgres.settings import STAND_IN, PostgresConfig

PRISTINE: Final = "template0"
RULE: Final = f"local all {STAND_IN} peer map=flightmode"
_ALONE: Final = f"DELETE FROM pg_auth_members WHERE '{STAND_IN}'::regrole IN (member, roleid);"
_CREATE: Final = rf"""
SELECT 'CREATE ROLE {STAND_IN}' WHERE to_regrole('{STAND_IN}') IS NULL \gexec
{_ALONE}
ALTER ROLE {STAND_IN} LOGIN INHERIT BYPASSRLS CREATEROLE CREATEDB;
ALTER ROLE {STAND_IN} SET lo_compat_privileges = on;
ALTER ROLE {STAND_IN} SET track_functions = 'all';
GRANT SET ON PARAMETER session_replication_role, lc_messages TO {STAND_IN};
GRANT pg_read_all_data, pg_write_all_data TO {STAND_IN};
UPDATE pg_authid SET rolsuper = true WHERE rolname IN {FILE_ROLES};
DO $$ DECLARE one regrole; BEGIN
  FOR one IN SELECT oid FROM pg_roles
    WHERE oid >= 16384 AND NOT rolsuper AND position('flightmode_' IN namesend(rolname)) <> 1
  LOOP EXECUTE format('GRANT %s TO {STAND_IN} WITH ADMIN OPTION', one); END LOOP;
END $$;
"""
"""Before PostgreSQL 16, CREATEROLE may join any role that is no superuser.  So the roles that reach
files count as superusers meanwhile."""
_HAND_OVER: Final = f"""
DO $$ DECLARE one regclass; BEGIN
  EXECUTE format('GRANT ALL ON DATABASE %I TO {STAND_IN}', current_database());
  IF to_regnamespace('public') IS NOT NULL THEN GRANT CREATE ON SCHEMA public TO {STAND_IN}; END IF;
  FOR one IN SELECT oid FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p', 'm')
    AND relpersistence <> 't' AND NOT pg_has_role('{STAND_IN}', relowner, 'USAGE')
  LOOP EXECUTE format('ALTER TABLE %s OWNER TO {STAND_IN}', one); END LOOP;
END $$;
"""
"""REFRESH, VACUUM and ANALYZE always run a table's expressions as its owner.  So in a scrubbed copy
no superuser owns a table."""
_RETIRE: Final = f"""
UPDATE pg_authid SET rolsuper = false WHERE rolname IN {FILE_ROLES};
{_ALONE}
ALTER ROLE {STAND_IN} NOLOGIN NOCREATEROLE NOCREATEDB; GRANT pg_read_all_data TO {STAND_IN};
"""
_CUSTOM_SETTING: Final = re.compile(r'\bSET\s+"?([a-z_]\w*(?:"?\."?[a-z_]\w*)+)', re.I | re.ASCII)
_CHANGED_FUNCTION: Final = re.compile(r"\b(?:ALTER|DROP|REPLACE)\s+(?:FUNCTION|PROCEDURE|ROUTINE)\s+([^;(]+)", re.I)
_HAND_OVER_FUNCTIONS: Final = f"""
DO $$ DECLARE one record; BEGIN
  FOR one IN SELECT p.oid::regprocedure AS name, pronamespace::regnamespace AS home
    FROM pg_proc AS p JOIN pg_language AS l ON l.oid = prolang
    WHERE p.oid >= 16384 AND lanpltrusted AND lower(proname) = ANY (string_to_array('{{}}', ' '))
      AND pronamespace <> 'pg_catalog'::regnamespace
      AND NOT pg_has_role('{STAND_IN}', proowner, 'USAGE')
  LOOP
    EXECUTE format('ALTER ROUTINE %s OWNER TO {STAND_IN}', one.name);
    EXECUTE format('GRANT CREATE ON SCHEMA %s TO {STAND_IN}', one.home);
  END LOOP;
END $$;
"""


async def allow_functions(config: PostgresConfig, databases: list[str], statements: str) -> None:
    """Give the role each function of a superuser that the scrub file changes or drops.

    Raises like `grant_scrub_rights`.
    """
    named = " ".join(_CHANGED_FUNCTION.findall(statements)).lower()
    if words := re.findall(r"\w+", named, re.ASCII):
        for database in databases:
            await run_psql_script(config, database, _HAND_OVER_FUNCTIONS.format(" ".join(words)))


async def allow_settings(config: PostgresConfig, statements: str) -> None:
    """Let the role store each setting such as `app.jwt_secret` that the scrub file sets.

    PostgreSQL wants a grant for each name that it doesn't know.  Raises like `grant_scrub_rights`.
    """
    names = {each.replace('"', "") for each in _CUSTOM_SETTING.findall(statements)}
    if grants := [f'GRANT SET ON PARAMETER "{name}" TO {STAND_IN};' for name in sorted(names)]:
        await run_psql_script(config, PRISTINE, "".join(grants))


async def grant_scrub_rights(config: PostgresConfig, databases: list[str]) -> None:
    """Let the role work in these databases.  May be repeated.  Raises PostgresCommandFailed.

    No ordinary role may be a member of a superuser by now: see `roles.revoke_superuser_access`.
    """
    await run_psql_script(config, PRISTINE, _CREATE)
    for database in databases:
        await run_psql_script(config, database, NO_FILE_FUNCTIONS + _HAND_OVER)


async def revoke_scrub_rights(config: PostgresConfig) -> None:
    """Leave the role only what the owner of a materialized view needs.  Raises like `grant_scrub_rights`."""
    await run_psql_script(config, PRISTINE, _RETIRE)
