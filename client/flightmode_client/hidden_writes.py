"""Asks PostgreSQL whether statements that look like reads can have written."""

import re
from collections.abc import Iterable
from typing import Any

_WRITING_WORDS = frozenset({"insert", "update", "delete", "merge", "into"})
# Only a VOLATILE function may write.  A statement reaches one by its name, or through a view, a
# policy, an aggregate, an operator or a cast.  The last two have no name in it, so all of them count.
REACHES_VOLATILE = """
WITH RECURSIVE part (class, id, owner) AS (
    SELECT tableoid, oid, ev_class FROM pg_rewrite UNION ALL SELECT tableoid, oid, polrelid FROM pg_policy
), reached (class, id) AS (
    SELECT tableoid, oid FROM pg_class WHERE relname = ANY (%(names)s::name[])
    UNION SELECT tableoid, oid FROM pg_proc WHERE proname = ANY (%(names)s::name[])
    UNION SELECT 'pg_proc'::regclass::oid, oprcode::oid FROM pg_operator WHERE oid >= 16384
    UNION SELECT 'pg_proc'::regclass::oid, castfunc FROM pg_cast WHERE oid >= 16384
    UNION SELECT next.* FROM reached, LATERAL (
        SELECT refclassid, refobjid FROM pg_depend WHERE classid = reached.class AND objid = reached.id
            AND refclassid <> 'pg_language'::regclass
        UNION ALL SELECT class, id FROM part WHERE reached.class = 'pg_class'::regclass AND owner = reached.id
    ) AS next
)
SELECT count(*) > 0 FROM reached JOIN pg_proc ON (tableoid, oid) = (class, id)
WHERE provolatile = 'v' AND prorettype <> 'trigger'::regtype AND 'internal'::regtype <> ALL (proargtypes)
    AND NOT (oid < 16384 AND proname IN ('set_config', 'random', 'clock_timestamp', 'gen_random_uuid'))
"""


def may_write(connection: Any, statements: Iterable[str]) -> bool:
    """Return whether one of the statements can write.  Each word counts, also in a string or a comment."""
    text = "\n".join(statements)
    words = set(re.findall(r"[\w$]+", text))
    words |= {each.lower() for each in words}
    if words & _WRITING_WORDS:
        return True
    quoted = (each for each in text.split('"') if len(each) < 64)
    return bool(connection.execute(REACHES_VOLATILE, {"names": [*words.union(quoted)]}).fetchone()[0])
