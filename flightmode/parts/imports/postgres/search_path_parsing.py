"""Reads and rewrites a value of `search_path`.  Pure."""

import re
from collections.abc import Collection, Iterable
from typing import Final

from psycopg.sql import Identifier

USER: Final = "$user"
_ITEM: Final = re.compile(r'"((?:[^"]|"")*)"|([^\s,]+)')
_LOWER: Final = {code: code + 32 for code in range(ord("A"), ord("Z") + 1)}


def split_path(text: str) -> list[str]:
    """Return the names of its schemas."""
    return [bare.translate(_LOWER) or quoted.replace('""', '"') for quoted, bare in _ITEM.findall(text)]


def join_path(schemas: Iterable[str]) -> str:
    """Return the value with these schemas."""
    return ", ".join(Identifier(each).as_string() for each in schemas if each) or '""'


def resolve_path(text: str, role: str) -> list[str]:
    """Return the names of the schemas, as this role reads them."""
    return [role if each == USER else each for each in split_path(text)]


def translate_path_for_owners(
    text: str, role: str, owners: Collection[str], schemas: Collection[str], closed: Collection[str]
) -> str:
    """Return a value with which each of `owners` finds what `role` finds with `text`.

    `schemas` are all that exist.  `role` may not use the `closed` ones, but an owner may.
    """
    before = split_path(text)
    after = before
    if {*owners} != {role} and any(each in schemas for each in (role, *owners)):
        after = [each for each in before if each != USER or role in schemas]
        after = [role if each == USER else each for each in after]
    after = [each for each in after if (role if each == USER else each) not in closed]
    return text if after == before else join_path(after)


def list_ddl_schemas(schemas: Iterable[str]) -> list[str]:
    """Return the path for the statements of a dump.

    They name all but built-in objects with their schema, so pg_catalog must come first.  But IS
    DISTINCT FROM, NULLIF, CASE and USING have no place for the schema of their `=`.
    """
    return [each for each in schemas if each != "pg_catalog"]
