"""Finds the objects whose meaning depends on `search_path`, or on the name of a role.  Pure.

PostgreSQL does not record what a function's body refers to.  So these rules read words, and
rather name one object too many.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from flightmode.parts.imports.postgres.search_path_parsing import USER

_DOLLAR_QUOTE: Final = re.compile(r"\$(?:[^\W\d]\w*)?\$")
_WORD: Final = re.compile(r"(\.?)([^\W\d][\w$]*)")
_QUOTED: Final = re.compile(r'(\.?)"((?:[^"]|"")+)"')
_OPERATOR: Final = re.compile(r"(\.?)([-+*/<>=~!@#%^&|`?]+)")
_SPELLED_OPERATORS: Final = {
    **dict.fromkeys(("in", "case", "nullif", "distinct", "using", "natural"), "="),
    **{"like": "~~", "ilike": "~~*", "similar": "~", "between": "<="},
}
_NOT_CODE: Final = re.compile(r"""--.*|/\*(?s:.*?)\*/|'[^']*'|"[^"]*\"""")
_ASKS_FOR_ROLE: Final = re.compile(
    r"(?<![\w$.])(current_user|session_user|current_role|getpgusername|(?<!as )user)(?![\w$])", re.IGNORECASE
)
_ASKS_FOR_MEMBERSHIP: Final = re.compile(r"\bpg_has_role\s*\(", re.IGNORECASE)
_RUNS_TEXT: Final = re.compile(r"\b(ts_stat|ts_rewrite|query_to_xml\w*)\('((?:[^']|'')*)'")
_SETTING: Final = re.compile(r"current_setting\s*\(\s*'(\w+(?:\.\w+)+)'", re.IGNORECASE)
_SETS_PATH: Final = re.compile(
    r"\b(?:SET\s+(?:LOCAL\s+|SESSION\s+)?|set_config\s*\(\s*')search_path\b(.*)", re.IGNORECASE
)
_PATH_ITEM: Final = re.compile(r"'((?:[^']|'')*)'")
_COMPUTED: Final = ("generated column", "check", "domain")
"""An import runs these, besides those of `_MAINTAINED`."""
_NAMED: Final = ("function", "view", "operator", "domain")
"""The kinds whose code runs where their name appears."""
_MAINTAINED: Final = ("index", "statistics", "materialized view", "partition key", "cast")
"""Since PostgreSQL 17, ANALYZE, REINDEX and REFRESH compute these with a fixed `search_path`."""


@dataclass(frozen=True, slots=True)
class CodeDefinition:
    """An object of the user that holds code."""

    kind: str
    name: str
    """The word with which other code refers to it.  Of a generated column: its table."""
    label: str
    """The name for a message.  For a function it is the signature that ALTER FUNCTION takes."""
    text: str
    body: str = ""
    """The source of a function that looks names up in its caller's `search_path`."""
    runs_as: str | None = None
    """The owner of a view or of a SECURITY DEFINER function."""

    def __str__(self) -> str:
        return f"{self.kind} {self.label}"


def list_identifiers(text: str, *, only_bare: bool = False) -> set[str]:
    """Return the names and operators in a text.  A bare one has no schema before it."""
    found = [(dot, word.lower()) for dot, word in _WORD.findall(_DOLLAR_QUOTE.sub(" ", text))]
    found += [(dot, word.replace('""', '"')) for dot, word in _QUOTED.findall(text)]
    found += _OPERATOR.findall(text)
    words = {word for dot, word in found if not (dot and only_bare)}
    return words | {_SPELLED_OPERATORS[each] for each in words & _SPELLED_OPERATORS.keys()}


def find_reachable_code(definitions: Sequence[CodeDefinition], kinds: Collection[str]) -> list[CodeDefinition]:
    """Return the objects of these kinds, and all that their code can run."""
    named = dict[str, list[CodeDefinition]]()
    for each in definitions:
        if each.kind in _NAMED:
            named.setdefault(each.name, []).append(each)
    reached = [each for each in definitions if each.kind in kinds]
    for each in reached:
        for word in list_identifiers(each.text):
            reached += named.pop(word, ())
    return sorted(set(reached), key=str)


def find_path_bound_functions(
    definitions: Sequence[CodeDefinition], visible: Collection[str], helpers: Collection[str] = ()
) -> list[str]:
    """Name the functions that need their own `search_path` on PostgreSQL 17 and later.

    `visible` are the names of the objects in the schemas of the database's `search_path`.
    """
    reached = (each for each in find_reachable_code(definitions, _MAINTAINED) if each.label not in helpers)
    return [each.label for each in reached if _has_unqualified_name(each.body, visible)]


def find_path_inheritors(
    definitions: Sequence[CodeDefinition], path: Sequence[str], role: str, schemas: Collection[str]
) -> list[str]:
    """Name the functions that inherit another `search_path` than `path` from a caller.

    With a path of their own they would find other objects.  Below a SECURITY DEFINER function,
    these could be an intruder's.  `schemas` are those that exist.
    """

    def level(names: Iterable[str]) -> list[str]:
        resolved = (role if each == USER else each for each in names)
        return [each for each in resolved if each in schemas and each != "pg_catalog"]

    def sets_another(function: CodeDefinition) -> bool:
        return any(
            not each.startswith(" TO '") or level(_PATH_ITEM.findall(each)) != level(path)
            for each in _SETS_PATH.findall(function.text)
        )

    callers = [replace(x, kind="caller") for x in definitions if _has_own_search_path(x) and sets_another(x)]
    others = [each for each in definitions if not _has_own_search_path(each)]
    reached = find_reachable_code([*callers, *others], ["caller"])
    return [each.label for each in reached if each.kind == "function"]


def _has_own_search_path(definition: CodeDefinition) -> bool:
    return definition.kind == "function" and bool(_SETS_PATH.search(definition.text))


def find_shared_inheritors(
    definitions: Sequence[CodeDefinition], visible: Collection[str], helpers: Collection[str]
) -> list[str]:
    """Name those of `helpers` that an import would also have to run with the database's path."""
    others = [each for each in definitions if not _has_own_search_path(each)]
    reached = find_reachable_code(others, (*_MAINTAINED, *_COMPUTED))
    return [x.label for x in reached if x.label in helpers and _has_unqualified_name(x.body, visible)]


def find_unrefreshable_views(definitions: Sequence[CodeDefinition], visible: Collection[str]) -> list[str]:
    """Name the views that PostgreSQL 17 can't refresh: they give a query to a built-in function."""
    return [
        str(each)
        for each in find_reachable_code(definitions, _MAINTAINED)
        if each.kind != "function"
        and any(_has_unqualified_name(query, visible) for _, query in _RUNS_TEXT.findall(each.text))
    ]


@dataclass(frozen=True, slots=True)
class LoadOrder:
    """The tables that depend on each other through the function of a generated column.

    A dump can't see that.  Already CREATE TABLE reads such a function, and may run it.
    """

    early: Collection[str] = ()
    """Those that are read, as `schema.name`."""
    late: Collection[str] = ()


def find_load_order(definitions: Sequence[CodeDefinition], tables: Sequence[Sequence[str]]) -> LoadOrder:
    """Find the order for these tables, of which each is a schema and a name."""
    reached = find_reachable_code(definitions, ["generated column"])
    words = {word for each in reached if each.kind in _NAMED for word in list_identifiers(each.text)}
    read = {f"{schema}.{name}": name for schema, name in tables if name in words}
    late = _find_table_readers(reached, {*read.values()})
    return LoadOrder(read.keys() - late, late)


def _find_table_readers(definitions: Sequence[CodeDefinition], tables: Collection[str]) -> set[str]:
    named = [(each.name, list_identifiers(each.text)) for each in definitions if each.kind in _NAMED]
    readers = {name for name, words in named if not words.isdisjoint(tables)}
    while more := {name for name, words in named if not words.isdisjoint(readers)} - readers:
        readers |= more
    return {
        each.name
        for each in definitions
        if each.kind == "generated column" and not list_identifiers(each.text).isdisjoint(readers)
    }


def _has_unqualified_name(text: str, visible: Collection[str]) -> bool:
    return not list_identifiers(text, only_bare=True).isdisjoint(visible)


def find_current_role_users(definitions: Sequence[CodeDefinition]) -> list[str]:
    """Name the objects that ask who the current role is.

    Every function counts: the application can call it, and a trigger can store what it returns.
    """
    return sorted(str(each) for each in definitions if _uses_current_role(each.text))


def _uses_current_role(text: str) -> bool:
    code = _NOT_CODE.sub(" ", _DOLLAR_QUOTE.sub(" ", text))
    return bool(_ASKS_FOR_ROLE.search(code) or _ASKS_FOR_MEMBERSHIP.search(code))


def list_custom_settings(definitions: Iterable[CodeDefinition]) -> set[str]:
    """Return the settings with a dot, such as `shop.currency`, that the code reads."""
    return {name.lower() for each in definitions for name in _SETTING.findall(each.text)}
