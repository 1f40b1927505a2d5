"""Finds the indexes that depend on this machine's rules for sorting and for upper and lower case.

A standby copies indexes as they are.  On a machine with other rules, they miss rows.  `locales.py`
checks each database's default collation; this checks the collations that columns name.

Source: PostgreSQL's manual, "ALTER COLLATION", Notes.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from flightmode.model.text.plural import join_first_names
from flightmode.model.text.printable import escape_unprintable

_NAMED: Final = 3

SORTED_OTHERWISE: Final = """
WITH used AS MATERIALIZED (
  SELECT refobjid, array_agg(objid) AS indexes FROM pg_depend JOIN pg_class ON oid = objid
  WHERE classid = 'pg_class'::regclass AND refclassid = 'pg_collation'::regclass AND relkind = 'i'
  GROUP BY refobjid)
SELECT DISTINCT unnest(indexes)::regclass::text FROM used JOIN pg_collation ON oid = refobjid
WHERE collversion <> pg_collation_actual_version(refobjid) ORDER BY 1
"""
"""Indexes on a named collation that has another version here."""
FOLD_CASE: Final = """
SELECT indexrelid::regclass::text FROM pg_index
WHERE (concat(indexprs, indpred) ~ ':funcid (870|871|872) ' OR indclass::oid[] && ARRAY(
    SELECT oid FROM pg_opclass WHERE opcname IN ('citext_ops', 'gin_trgm_ops', 'gist_trgm_ops')))
  AND (SELECT datctype NOT IN ('C', 'POSIX') FROM pg_database WHERE datname = current_database())
ORDER BY 1
"""
"""Indexes that use lower, upper or initcap.  pg_get_expr would lock their tables.

PostgreSQL records no version for C.UTF-8, although the C library decides its upper and lower case.
"""


def format_index_names(indexes: Mapping[str, Iterable[str]]) -> str:
    """Name a few of each database's indexes, because the text goes to etcd every second."""
    found = [f"{name} ({where})" for where, names in sorted(indexes.items()) for name in names]
    return escape_unprintable(join_first_names(found, _NAMED))
