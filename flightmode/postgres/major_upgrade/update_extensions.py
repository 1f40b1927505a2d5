"""Updates the extensions after a major upgrade, without running the application's code.

An update script runs as the superuser, with the schemas of the extension and of its requirements on
the `search_path`.  A function there could take the place of one that the script calls (manual,
"Security Considerations for Extension Scripts").  So these extensions move to an empty schema
meanwhile.  It all is one transaction, so no client sees that schema or can add to it.
"""

from typing import Final

from psycopg import sql

_ASIDE: Final = "flightmode_updated_extension"
_UPDATE: Final = f"""
DECLARE one record; back text[] := ARRAY[]::text[]; statement text;
BEGIN
  CREATE SCHEMA {_ASIDE};
  FOR one IN SELECT extname, extrelocatable, n.oid::regnamespace AS home
    FROM pg_extension JOIN pg_namespace AS n ON n.oid = extnamespace
    WHERE (extname = {{name}} OR extname IN (
        SELECT unnest(requires) FROM pg_available_extension_versions WHERE name = {{name}}))
      AND EXISTS (SELECT FROM pg_roles AS r WHERE NOT rolsuper AND (
        has_schema_privilege(r.oid, n.oid, 'CREATE') OR r.oid IN (
          SELECT nspowner UNION ALL SELECT proowner FROM pg_proc WHERE pronamespace = n.oid
          UNION ALL SELECT oprowner FROM pg_operator WHERE oprnamespace = n.oid
          UNION ALL SELECT typowner FROM pg_type WHERE typnamespace = n.oid)))
  LOOP
    IF NOT one.extrelocatable THEN
      RAISE 'its script could run code of the schema % as the superuser. If you trust that code, '
        'type the statement in `flightmode psql --superuser`', one.home;
    END IF;
    EXECUTE format('ALTER EXTENSION %I SET SCHEMA {_ASIDE}', one.extname);
    back := back || format('ALTER EXTENSION %I SET SCHEMA %s', one.extname, one.home);
  END LOOP;
  FOR one IN SELECT pg_describe_object(classid, objid, 0) AS what
    FROM pg_depend JOIN pg_shdepend AS owned USING (classid, objid)
    JOIN pg_roles AS r ON r.oid = owned.refobjid JOIN pg_database AS d ON d.oid = dbid
    WHERE (pg_depend.refclassid, pg_depend.refobjid)
        = ('pg_namespace'::regclass, '{_ASIDE}'::regnamespace)
      AND datname = current_database() AND owned.deptype = 'o' AND NOT rolsuper
      AND classid <> 'pg_extension'::regclass
  LOOP
    RAISE 'its script could run your % as the superuser. Take that out with ALTER EXTENSION DROP',
      replace(one.what, '{_ASIDE}.', '');
  END LOOP;
  EXECUTE format('ALTER EXTENSION %I UPDATE', {{name}});
  FOREACH statement IN ARRAY back LOOP EXECUTE statement; END LOOP;
  DROP SCHEMA {_ASIDE};
END
"""
"""The owner of an extension can make its own objects members, which move with it."""


def build_update_statement(name: str) -> sql.Composed:
    """Return the statement that updates an extension, or fails and changes nothing.  Pure."""
    return sql.SQL("DO {}").format(sql.SQL(_UPDATE).format(name=name).as_string())
