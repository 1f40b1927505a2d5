"""Reduces a statement to its shape: keywords, functions, tables and their columns.

A value may stand in double quotes, or in none, and then it looks like a name.  So a name stays
only where SQL allows no value.
"""

import re
from typing import Final

from flightmode.first_aid.mask_sql import mask_sql_values

_LONGEST: Final = 2000
_KEYWORD_LIST: Final = """
    add all alter analyze and any array as asc begin between by call cascade case cast checkpoint
    close cluster column commit concurrently conflict constraint copy create cross cursor database
    deallocate declare default delete desc discard distinct do drop else end except execute exists
    explain extension false fetch for foreign from full function grant group having if ilike in
    index inner insert intersect into is isolation join key lateral left level like limit listen
    local lock locked materialized merge not nothing notify nowait null offset on only or order
    outer over partition password prepare primary recursive references refresh reindex release
    rename reset returning revoke right role rollback savepoint schema select sequence set share
    show skip start stdin stdout table then to transaction trigger true truncate union unique update
    using vacuum values view when where with
"""
_KEYWORDS: Final = frozenset(_KEYWORD_LIST.split())
_BEFORE_A_TABLE: Final = ("from", "join", "into", "update", "table", "truncate", "copy")
_PART: Final = r'(?:"[^"]*")+|[^\W\d][\w$]*'
_TOKEN: Final = re.compile(rf"(?P<name>(?:{_PART})(?:\.(?:{_PART}))*)|\$\d+|.", re.DOTALL)
_SIGNS: Final = " ?…()[],;.*+-/<>=~!@#%^&|:"


def redact_statement(statement: str) -> str:
    """Return the statement on one line, with `?` for each value and each name that may be one."""
    text = mask_sql_values(statement, longest=len(statement) + 1)[: 10 * _LONGEST]
    tokens = list(_TOKEN.finditer(text))
    tables = _find_tables(tokens)
    qualifiers = {re.findall(_PART, each[0])[-1] for each in tables}
    parts = []
    for token in tokens:
        word = token[0]
        if token["name"]:
            *before, _ = re.findall(_PART, word)
            is_column = bool(before) and before[-1] in qualifiers
            is_function = text.startswith("(", token.end()) and '"' not in word
            is_kept = word.lower() in _KEYWORDS or token in tables or is_column or is_function
        else:
            is_kept = word in _SIGNS or word.startswith("$")
        parts.append(word if is_kept else "?")
    shape = "".join(parts)
    return shape if len(shape) <= _LONGEST else f"{shape[: _LONGEST - 1]}…"


def _find_tables(tokens: list[re.Match[str]]) -> set[re.Match[str]]:
    """Return the names of tables.  A value follows the FROM of COPY, `trim` and IS DISTINCT."""
    tables, last, is_copy = set[re.Match[str]](), ["", ""], False
    in_call = [False]
    for token in (each for each in tokens if each[0] != " "):
        word = token[0].lower()
        if word == "(":
            in_call.append(last[1] not in _KEYWORDS and last[1] not in _SIGNS)
        elif word == ")" and len(in_call) > 1:
            in_call.pop()
        is_copy = is_copy or word == "copy"
        is_value = in_call[-1] or (last[1] == "from" and (is_copy or last[0] == "distinct"))
        if token["name"] and last[1] in _BEFORE_A_TABLE and not is_value:
            tables.add(token)
        last = [last[1], word]
    return tables
