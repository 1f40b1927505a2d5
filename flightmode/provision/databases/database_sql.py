"""The SQL with which `provision` inspects and creates roles, databases and extensions."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from psycopg import sql

from flightmode.postgres.roles import REMARK
from flightmode.postgres.sql import scram_verifier
from flightmode.postgres.sql.force_password_change import build_forced_alter_role

INSTALLED: Final = "SELECT coalesce(json_agg(extname), '[]') FROM pg_extension"
OFFERED: Final = """
SELECT json_object_agg(name, json_build_object(
    'requires', coalesce(requires, '{}'), 'schema', schema,
    'relocatable', relocatable, 'trusted', trusted))
FROM pg_available_extensions JOIN pg_available_extension_versions USING (name)
WHERE version = default_version
"""
_ROLES_AND_DATABASES: Final = """
SELECT json_build_object(
    'is_primary', NOT pg_is_in_recovery(),
    'roles', (
        SELECT coalesce(json_object_agg(rolname, json_build_object(
            'is_ours', shobj_description(oid, 'pg_authid') IS NOT DISTINCT FROM {remark},
            'logs_in', rolcanlogin, 'createdb', rolcreatedb, 'verifier', rolpassword)), '{{}}')
        FROM pg_authid WHERE rolname = ANY ({roles}::name[])),
    'databases', (
        SELECT coalesce(json_object_agg(datname, json_build_object(
            'owner', pg_get_userbyid(datdba),
            'is_open', datallowconn AND datconnlimit <> -2)), '{{}}')
        FROM pg_database WHERE datname = ANY ({databases}::name[])))
"""
_ASIDE: Final = "flightmode_new_extension"
_NO_NEW_CODE: Final = """
LOCK pg_proc, pg_operator, pg_type, pg_namespace IN SHARE MODE;
DO $$ DECLARE open xid[]; BEGIN
    open := ARRAY(SELECT backend_xid FROM pg_stat_activity
        WHERE datname = current_database() AND pid <> pg_backend_pid() AND backend_xid IS NOT NULL);
    open := open || ARRAY(
        SELECT transaction FROM pg_prepared_xacts WHERE database = current_database());
    FOR try IN 1..100 LOOP
        PERFORM FROM pg_locks WHERE transactionid = ANY (open) AND granted;
        IF NOT FOUND THEN RETURN; END IF;
        PERFORM pg_sleep(0.05);
    END LOOP;
    RAISE 'an open transaction could add code that its script would run as the superuser'
        USING HINT = 'Try again when that transaction has ended.';
END $$;
"""
"""The lock keeps new code out until the commit, also a schema that is renamed to `public`.  A
writer of these catalogs gives its own lock back before it commits, so the transactions that have
written anything must end first."""
_NO_FOREIGN_CODE: Final = """
DO $$ DECLARE found text; BEGIN
    SELECT format('%I.%I', nspname, name) INTO found FROM (
        SELECT proname, pronamespace, proowner FROM pg_proc
        UNION ALL SELECT oprname, oprnamespace, oprowner FROM pg_operator
        UNION ALL SELECT typname, typnamespace, typowner FROM pg_type WHERE typtype = 'd'
    ) AS code (name, schema, owner)
    JOIN pg_namespace ON pg_namespace.oid = schema JOIN pg_roles ON pg_roles.oid = owner
    WHERE NOT rolsuper AND (nspname = current_setting('flightmode.schema')
        OR schema IN (SELECT extnamespace FROM pg_extension WHERE extname::text
            IN (SELECT json_array_elements_text(current_setting('flightmode.requires')::json))));
    IF found IS NOT NULL THEN
        RAISE 'its script could run your % as the superuser', found USING HINT =
            'If you trust that code, run CREATE EXTENSION with SCHEMA public '
            'in `flightmode psql --superuser`.';
    END IF;
END $$;
"""


@dataclass(frozen=True, slots=True)
class AvailableExtension:
    """An extension whose files a node has, as `pg_available_extension_versions` describes it."""

    requires: Sequence[str] = ()
    schema: str | None = None
    relocatable: bool = False
    trusted: bool = False


def inventory_query(roles: Iterable[str], databases: Iterable[str]) -> str:
    """Return a query for those of these roles and databases that exist, as one JSON object."""
    query = sql.SQL(_ROLES_AND_DATABASES)
    return query.format(remark=REMARK, roles=[*roles], databases=[*databases]).as_string()


def create_role(role: str, password: str) -> str:
    """Create a role that can log in.  The comment lets a later run know that the role is ours."""
    comment = sql.as_string(t"COMMENT ON ROLE {role:i} IS {REMARK};")
    create = sql.as_string(t"CREATE ROLE {role:i} LOGIN;")
    return f"BEGIN; {create} {comment} {set_password(role, password)} COMMIT;"


def set_password(role: str, password: str) -> str:
    """Only the SCRAM verifier is sent, so that no error message can show the password."""
    change = t"ALTER ROLE {role:i} PASSWORD {scram_verifier.make_verifier(password):l}"
    return f"{sql.as_string(build_forced_alter_role(role, change))};"


def set_createdb(role: str, *, may: bool) -> str:
    """Grant or revoke the right to create databases."""
    return sql.as_string(t"ALTER ROLE {role:i} CREATEDB;" if may else t"ALTER ROLE {role:i} NOCREATEDB;")


def create_database(name: str, owner: str) -> str:
    """Copy template0, because a session in template1 would make the copy fail."""
    return sql.as_string(t"CREATE DATABASE {name:i} OWNER {owner:i} TEMPLATE template0;")


def create_extension(name: str, extension: AvailableExtension) -> str:
    """Create an extension in the schema `public`, without running the application's code.

    Its script runs as the superuser, with its own and its requirements' schemas on the
    `search_path`.  A function there could take the place of one that the script calls (manual,
    "Security Considerations for Extension Scripts").  A trusted extension is written for that.
    Another is created in an empty schema and then moved.  If it can't move, it is created only
    while those schemas have none of the application's code.
    """
    schema = extension.schema or "public"
    create = sql.as_string(t"CREATE EXTENSION {name:i} SCHEMA {schema:i};")
    if extension.schema is not None:
        # PostgreSQL creates the schema that an extension names.
        create = sql.as_string(t"CREATE EXTENSION {name:i};")
    if extension.trusted:
        return create
    if extension.relocatable and not extension.requires:
        steps = (
            sql.as_string(t"CREATE SCHEMA {_ASIDE:i};"),
            sql.as_string(t"CREATE EXTENSION {name:i} SCHEMA {_ASIDE:i};"),
            sql.as_string(t"ALTER EXTENSION {name:i} SET SCHEMA public;"),
            sql.as_string(t"DROP SCHEMA {_ASIDE:i};"),
        )
        return f"BEGIN; {' '.join(steps)} COMMIT;"
    named = sql.as_string(
        t"SELECT set_config('flightmode.schema', {schema}, true), "
        t"set_config('flightmode.requires', to_json({[*extension.requires]}::text[])::text, true);"
    )
    return f"BEGIN; {named} {_NO_NEW_CODE} {_NO_FOREIGN_CODE} {create} COMMIT;"
