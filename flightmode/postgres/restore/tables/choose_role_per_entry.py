"""Says with whose rights each entry of a dump is restored.  Pure."""

import re
from collections.abc import Mapping
from typing import Final

from flightmode.postgres.restore.choose_executing_role import StatementRights
from flightmode.postgres.restore.tables.parse_dump_entries import RELATIONS, DumpEntry

_WITHOUT_EXPRESSIONS: Final = {
    *("SCHEMA", "TYPE", "SHELL TYPE", "SEQUENCE", "SEQUENCE OWNED BY", "ROW SECURITY"),
    *("COMMENT", "ACL", "DEFAULT ACL", "SECURITY LABEL", "COLLATION", "CONVERSION", "CAST"),
    *("OPERATOR", "OPERATOR CLASS", "OPERATOR FAMILY", "ACCESS METHOD", "TRANSFORM"),
    *("TEXT SEARCH CONFIGURATION", "TEXT SEARCH DICTIONARY", "TEXT SEARCH PARSER"),
    *("TEXT SEARCH TEMPLATE", "PUBLICATION", "PUBLICATION TABLE", "PUBLICATION TABLES IN SCHEMA"),
    *("EXTENSION", "PROCEDURAL LANGUAGE", "EVENT TRIGGER", "FOREIGN DATA WRAPPER", "SERVER"),
    "USER MAPPING",
}
"""Any other definition can run the user's code.  Even a constant can, by the check of a domain."""
OWNER: Final = re.compile(r'(?<= OWNER TO )(?:"(?:[^"]|"")*"|[^\s";]+)(?=;\Z)')
"""Finds the role in the statement that sets an owner."""
_TABLESPACE: Final = re.compile(r"SET default_tablespace = (.*);")
_COMPOUND_CONSTANT: Final = re.compile(r"""[})\]]'::(?:(?:"[^"]*")+|[\w$]+)\.""")
_ONLY_PARSED: Final = {
    *("VIEW", "MATERIALIZED VIEW", "FUNCTION", "PROCEDURE", "AGGREGATE", "DOMAIN", "DEFAULT"),
    *("TRIGGER", "POLICY", "RULE"),
}
"""These call no function when they are created, unless `may_run_domain_check`."""
_NAME: Final = r'(?:(?:"[^"]*")+|[\w$]+)'
_QUALIFIED: Final = re.compile(rf"(?<![\w$])(?=({_NAME}\.(?:{_NAME}|[-+*/<>=~!@#%^&|`?]+)))")
"""It tries each position, because a quote in a constant could hide the names that follow."""


def may_run_domain_check(sql: str) -> bool:
    """Whether a definition has an array, a row or a range of a user's type as a constant.

    PostgreSQL checks the domains in such a value while it parses the statement.
    """
    return _COMPOUND_CONSTANT.search(sql) is not None


def choose_rights(entry: DumpEntry, entries: Mapping[int, DumpEntry]) -> StatementRights | None:
    """Return what the entry's SQL needs, or None if the superuser may run it."""
    host = entry if entry.host is None else entries[entry.host]
    # The key of a partitioned table is evaluated for a trigger too.
    is_plain = " WHEN (" not in entry.sql and "\nPARTITION BY " not in host.sql
    if entry.kind in _WITHOUT_EXPRESSIONS or (entry.kind == "TRIGGER" and is_plain):
        return None
    needs = [entries[each] for each in entry.needs if each in entries]
    wholes = (each if each.host is None else entries[each.host] for each in needs)
    tables = tuple(dict.fromkeys(each.name for each in wholes if each.kind.endswith("TABLE")))
    is_part = host is not entry and host.address[0] == RELATIONS
    is_link = entry.kind.endswith(" ATTACH") or (entry.kind == "TABLE" and "\nINHERITS (" in entry.sql)
    owner = OWNER.search(entry.owning if is_part else host.owning)
    tablespace = _TABLESPACE.match(entry.sql)
    is_evaluated = entry.kind not in _ONLY_PARSED or may_run_domain_check(entry.sql)
    return StatementRights(
        owner=owner[0] if owner else None,
        alters=tables if is_link else (host.name,) if is_part else (),
        references=tables if entry.kind == "FK CONSTRAINT" else (),
        schemas=tuple({each.schema for each in (entry, *needs) if each.schema}),
        creates_in=entry.schema if entry.kind != "FK CONSTRAINT" else None,
        tablespace=tablespace[1] if tablespace else None,
        evaluates=tuple(sorted({*_QUALIFIED.findall(entry.sql)})) if is_evaluated else (),
        validates=entry.kind == "CHECK CONSTRAINT" and not entry.sql.endswith(" NOT VALID;"),
    )
