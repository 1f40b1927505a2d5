"""Decides which tables of a staging copy would keep rows that the user has not allowed.  Pure.

A table with rows needs a `-- keep:` line, or a statement of the scrub file that names it and has changed it.  Neither
half is enough: the text can't tell two schemas apart, and PostgreSQL's counters include the work of triggers.
"""

import re
from collections.abc import Container, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Final, Self

from flightmode.errors import RequestWrong
from flightmode.postgres.sql.templates import quote_qualified_name

LARGE_OBJECTS: Final = ("pg_catalog", "pg_largeobject")
_ANY: Final = "*"
_QUOTED: Final = r'"(?:[^"]|"")+"'
_NAME: Final = rf"{_QUOTED}|[\w$]+"
_PART: Final = rf"(\*|U&{_QUOTED}|{_NAME})"
_KEEP_LINE: Final = re.compile(r"\s*--\s*keep:(.*)", re.IGNORECASE)
_KEPT_NAME: Final = re.compile(rf"\s*{_PART}\.{_PART}\.{_PART}\s*;?\s*(?:--.*)?")
_COMMENT_LINE: Final = re.compile(r"^[ \t]*--.*", re.MULTILINE)
_TARGET: Final = rf"\s+(?:(?:ONLY|IF|NOT|EXISTS)\s+)*(?:(?:({_NAME})|[^\s.;(]+)\.)*({_NAME})"
"""The schema and the table after a statement's keywords.  The schema is empty if it is missing or computed."""
_EDITS: Final = re.compile(rf"\b(?:UPDATE|DELETE\s+FROM|MERGE\s+INTO)(?={_TARGET})", re.IGNORECASE)
_ALTERS: Final = re.compile(rf"\bALTER\s+TABLE(?={_TARGET})", re.IGNORECASE)
_FILLS: Final = re.compile(rf"\b(?:INTO|COPY|CREATE\s+(?:\w+\s+)?TABLE|RENAME\s+TO)(?={_TARGET})", re.IGNORECASE)
_WRITES_LARGE_OBJECTS: Final = re.compile(r"\b(?:lo_(?:unlink|put|from_bytea|truncate)|lowrite)\b", re.IGNORECASE)
_MAY_EMPTY_ANY_TABLE: Final = re.compile(
    r"(?:^|;)\s*(?:DO|CALL|SELECT|DROP\s+(?:SCHEMA|OWNED|EXTENSION|DATABASE))\b|\\(?:i|gexec)",
    re.IGNORECASE | re.MULTILINE,
)
"""A statement or a psql command that can empty a table without naming it."""
_CASCADES: Final = re.compile(r"\b(?:CASCADE|DELETE)\b", re.IGNORECASE)
_DELETE_LARGE_OBJECTS: Final = r"SELECT format('SELECT lo_unlink(%s)', oid)" "\n" r"FROM pg_largeobject_metadata \gexec"


@dataclass(frozen=True, slots=True)
class FilledTable:
    """A table or partition that has rows.  The counters begin just before the scrub."""

    database: str
    names: Sequence[tuple[str, str]]
    """Its schema and name, and then those of its ancestors, up to the root."""
    has_foreign_key: bool = False
    rows: int = 0
    inserted_rows: int = 0
    changed_rows: int = 0
    """Updated or deleted."""
    dropped_columns: int = 0


def format_identifier(name: str) -> str:
    """Write a name as SQL does, on one line.  Each name has one such text."""
    if re.fullmatch(r"[a-z_][a-z0-9_]*", name):
        return name
    quoted = quote_qualified_name(name)
    if name.isprintable():
        return quoted
    return "U&" + "".join(char if char.isprintable() and char != "\\" else f"\\+{ord(char):06X}" for char in quoted)


def _parse_identifier(text: str) -> str:
    if text.startswith('"'):
        return text[1:-1].replace('""', '"')
    return re.sub("[A-Z]", lambda letter: letter[0].lower(), text)


def _find_targets(keywords: re.Pattern[str], statements: str) -> set[tuple[str, str]]:
    return {(_parse_identifier(schema), _parse_identifier(table)) for schema, table in keywords.findall(statements)}


def _parse_keep_line(number: int, text: str) -> tuple[str, ...]:
    if (name := _KEPT_NAME.fullmatch(text)) is None:
        raise RequestWrong(
            f"line {number} of the --scrub file must name one table as DATABASE.SCHEMA.TABLE, like "
            "`-- keep: shop.public.countries`. A * stands for any database, schema or table",
            hint="flightmode staging up --help",
        )
    return tuple(
        part if part == _ANY or part.startswith("U&") else format_identifier(_parse_identifier(part))
        for part in name.groups()
    )


@dataclass(frozen=True, slots=True)
class ScrubDecisions:
    """What a scrub file says about tables."""

    statements: str
    """The file without its comment lines."""
    kept: frozenset[tuple[str, ...]]
    """The database, schema and table of each `-- keep:` line, as `format_identifier` writes them, or `*`."""
    edited: frozenset[str]
    """The names of the tables whose rows it updates or deletes."""
    altered: frozenset[str]
    """The names after ALTER TABLE."""
    filled: frozenset[tuple[str, str]]
    """The schema and name of each table to which it adds rows.  The schema is empty if the file gives none."""

    @classmethod
    def parse(cls, script: str) -> Self:
        """Raises RequestWrong for a malformed `-- keep:` line."""
        script = script.removeprefix("\N{BYTE ORDER MARK}")
        lines = enumerate(map(_KEEP_LINE.match, script.split("\n")), start=1)
        kept = frozenset(_parse_keep_line(number, line[1]) for number, line in lines if line)
        statements = _COMMENT_LINE.sub("", script)
        large_objects = {LARGE_OBJECTS} if _WRITES_LARGE_OBJECTS.search(statements) else set()
        edited = frozenset(name for _, name in _find_targets(_EDITS, statements) | large_objects)
        altered = frozenset(name for _, name in _find_targets(_ALTERS, statements))
        filled = frozenset(_find_targets(_FILLS, statements) | large_objects)
        return cls(statements, kept, edited, altered, filled)

    def keeps(self, table: FilledTable) -> bool:
        """Whether a line allows the real rows of the table, or of a parent."""
        names = [[format_identifier(part) for part in (table.database, *name)] for name in table.names]
        return any(
            all(wanted in (_ANY, part) for wanted, part in zip(pattern, name, strict=True))
            for pattern in self.kept
            for name in names
        )

    def list_undecided(self, tables: Sequence[FilledTable]) -> list[FilledTable]:
        """Return those of a scrubbed copy's tables that nobody may see."""
        in_public = {(table.database, name) for table in tables for schema, name in table.names if schema == "public"}
        return [table for table in tables if not (self._has_scrubbed(table, in_public) or self.keeps(table))]

    def _has_scrubbed(self, table: FilledTable, in_public: Container[tuple[str, str]]) -> bool:
        """Whether the file's own statements have changed the table."""
        if table.inserted_rows > 0 and not self._fills(table, in_public):
            # A trigger has added rows, and an audit table's rows hold the old values.
            return False
        names = {name for _, name in table.names}
        has_only_new_rows = 0 < table.rows <= table.inserted_rows
        has_changed_rows = table.changed_rows > 0 and bool(names & self.edited)
        has_lost_columns = table.dropped_columns > 0 and bool(names & self.altered)
        return has_only_new_rows or has_changed_rows or has_lost_columns

    def _fills(self, table: FilledTable, in_public: Container[tuple[str, str]]) -> bool:
        """Whether the file adds rows to the table.  `INSERT INTO users` means public.users, and not audit.users too."""
        for schema, name in table.names:
            needs_no_schema = schema == "public" or (table.database, name) not in in_public
            if (schema, name) in self.filled or (needs_no_schema and ("", name) in self.filled):
                return True
        return False

    def predict_undecided(self, tables: Sequence[FilledTable]) -> list[FilledTable]:
        """Return the tables that the file never mentions, unless it could empty them all indirectly."""
        if _MAY_EMPTY_ANY_TABLE.search(self.statements):
            return []
        text = self.statements.lower()
        words = set(re.findall(r"\w+", text)) | self.edited

        def is_mentioned(name: str) -> bool:
            return all(word in words for word in re.findall(r"\w+", name.lower()))

        missing = [
            table for table in tables if not (any(is_mentioned(name) for _, name in table.names) or self.keeps(table))
        ]
        may_cascade = _CASCADES.search(text) and all(table.has_foreign_key for table in missing)
        return [] if may_cascade else missing

    def format_choices(self, tables: Sequence[FilledTable]) -> str:
        """Return the lines from which the user chooses one for each table."""
        names = sorted({(table.database, self._choose_offered_name(table)) for table in tables})
        lines = ["If everybody with access to the copy may see a table's rows, add its line:"]
        lines += [f"-- keep: {'.'.join(map(format_identifier, (database, *name)))}" for database, name in names]
        lines += ["Otherwise UPDATE its sensitive columns, or empty it at the end of the file:"]
        for database, group in groupby(names, key=lambda pair: pair[0]):
            lines += [f"\\c {format_identifier(database)}", *(_format_emptying(name) for _, name in group)]
        return "\n".join(lines)

    def _choose_offered_name(self, table: FilledTable) -> tuple[str, str]:
        """Prefer a partition's root, which covers later partitions, unless its TRUNCATE would empty scrubbed ones."""
        is_parent_scrubbed = any(name in self.edited for _, name in table.names[1:])
        return table.names[0] if is_parent_scrubbed else table.names[-1]


def _format_emptying(name: tuple[str, str]) -> str:
    if name == LARGE_OBJECTS:
        return _DELETE_LARGE_OBJECTS
    schema, table = map(format_identifier, name)
    # A schema such as `user` needs quotes.  After the dot, a reserved word needs none.
    if schema != "public" and not schema.endswith('"'):
        schema = f'"{schema}"'
    return f"TRUNCATE {schema}.{table} CASCADE;"
