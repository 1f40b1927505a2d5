"""Exports the rows that one transaction removed and wrote, as files.

The copies from before and after its commit differ by exactly that transaction.  Both come from the
same WAL, so a row version has the same place (`ctid`) in both.  The old rows are those whose place
is empty afterwards.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.parts.undo.repair.table_structure import RowKey, UndoRelation
from flightmode.postgres.sql.templates import quote_literal, render_sql

REPAIRED: Final = "repaired"
"""The file with the keys of the rows that the undo has put back."""
ORIGINS: Final = "origins"
"""The file that says, for each row version that the undo has put back, which transaction had written it."""
WRITER: Final = "t.xmin::text::bigint"
"""The transaction that has written this version of the row `t`.  VACUUM and CLUSTER keep it."""


@dataclass(frozen=True, slots=True)
class RowImages:
    """The changed rows of one table with its partitions.

    The files `old` and `new` have the columns c0, c1 and so on, and before them `copy` and `hash`.
    In a table without a key, those identify a row: its number among equal rows, and its content.
    """

    table: UndoRelation
    leaves: tuple[UndoRelation, ...]
    """The tables with storage that the transaction wrote to."""
    replaced: frozenset[int]
    """The leaves that may have got a new file, so that places mean nothing."""
    columns: tuple[str, ...]
    room: Path
    key: RowKey | None = None
    generated: tuple[str, ...] = ()
    """The generated columns.  The file `generated` has `column_hashes_sql` of each old row."""
    xids: tuple[int, ...] = ()
    """The transaction and its subtransactions."""

    def file_path(self, name: str) -> Path:
        return self.room / f"{self.table.oid}.{name}"

    def file_path_literal(self, name: str) -> str:
        return quote_literal(self.file_path(name))

    def column_hashes_sql(self) -> list[str]:
        """Return hashes of the ordinary columns of `t`, and of its generated ones."""
        lists = (", ".join(render_sql(t"t.{n:i}") for n in e) for e in (self.columns, self.generated))
        return [f"sha256(textsend(ROW({each})::text))" for each in lists]

    @property
    def numbered_columns(self) -> list[str]:
        return [f"c{at}" for at in range(len(self.columns))]

    def numbered_select_list(self) -> str:
        """Return the select list that gives the columns of `t` their numbers."""
        return ", ".join(render_sql(t"t.{name:i} AS c{at}") for at, name in enumerate(self.columns))

    def row_text_sql(self, row: str) -> str:
        """Return an expression for a whole row as text.  Not every type has an equality."""
        return f"ROW({', '.join(f'{row}.{each}' for each in self.numbered_columns)})::text"

    def row_hash_sql(self, row: str) -> str:
        return f"sha256(textsend({self.row_text_sql(row)}))"

    def select_rows_sql(self, leaf: UndoRelation, *more: str) -> str:
        columns = ", ".join((self.numbered_select_list(), *more))
        return f"SELECT t.tableoid AS leaf, t.ctid AS place, {columns} FROM {leaf.from_clause_name} t"

    def is_own_xid_sql(self, xid: str) -> str:
        """Return the condition that the expression `xid` is one of the transaction's."""
        return f"{xid} = ANY ('{{{','.join(map(str, self.xids))}}}'::bigint[])"


def export_after_sql(images: RowImages) -> list[str]:
    """Return the statements for the later copy: export the new rows, and all places."""
    ours = f" WHERE {images.is_own_xid_sql(WRITER)}"
    new = [images.select_rows_sql(each) + ("" if each.oid in images.replaced else ours) for each in images.leaves]
    places = [
        f"SELECT tableoid, ctid FROM {each.from_clause_name} WHERE {each.oid not in images.replaced}"
        for each in images.leaves
    ]
    return [
        f"COPY ({_join_union_all(new)}) TO {images.file_path_literal('written')}",
        f"COPY ({_join_union_all(places)}) TO {images.file_path_literal('places')}",
    ]


def export_before_sql(images: RowImages) -> list[str]:
    """Return the statements for the earlier copy: export the files `old`, `new` and `writers`."""
    every = _join_union_all([images.select_rows_sql(each) for each in images.leaves])
    found = [
        "CREATE TEMP TABLE places (leaf oid, place tid)",
        f"COPY places FROM {images.file_path_literal('places')}",
        f"CREATE TEMP TABLE new AS {every} WITH NO DATA",
        f"COPY new FROM {images.file_path_literal('written')}",
        "ANALYZE places, new",
        f"CREATE TEMP TABLE old AS SELECT * FROM ({every}) t WHERE NOT EXISTS "
        "(SELECT FROM places p WHERE (p.leaf, p.place) = (t.leaf, t.place))",
    ]
    # A frozen row keeps its xmin, and four billion transactions later that number comes again.
    found += [
        f"DELETE FROM new n USING {each.from_clause_name} t WHERE n.leaf = {each.oid} AND n.place = t.ctid"
        for each in images.leaves
        if each.oid not in images.replaced
    ]
    row_hash, _ = images.column_hashes_sql()
    writers = [f"SELECT {row_hash}, {WRITER} FROM {rows}" for rows in old_rows_sql(images)]
    found.append(f"COPY ({_join_union_all(writers)}) TO {images.file_path_literal('writers')}")
    if images.generated:
        pairs = [f"SELECT {', '.join(images.column_hashes_sql())} FROM {e}" for e in old_rows_sql(images)]
        found.append(f"COPY ({_join_union_all(pairs)}) TO {images.file_path_literal('generated')}")
    columns, hashed = ", ".join(images.numbered_columns), images.row_hash_sql("t")
    query = f"SELECT 0, ''::bytea, {columns} FROM {{}}"
    if images.key is None:
        found.append(
            f"CREATE TEMP TABLE untouched AS SELECT {hashed} AS hash, count(*) AS copies "
            f"FROM ({every}) t JOIN places USING (leaf, place) GROUP BY 1"
        )
        query = (
            "SELECT coalesce(copies, 0) + row_number() OVER (PARTITION BY hash), hash, "
            f"{columns} FROM (SELECT {hashed} AS hash, * FROM {{}} t) t "
            "LEFT JOIN untouched USING (hash)"
        )
    return found + [f"COPY ({query.format(each)}) TO {images.file_path_literal(each)}" for each in ("old", "new")]


def old_rows_sql(images: RowImages) -> list[str]:
    """Return what follows `FROM` for the old rows of each leaf.  `export_before_sql` must have run."""
    return [
        f"{each.from_clause_name} t WHERE t.ctid IN (SELECT o.place FROM old o WHERE o.leaf = {each.oid})"
        for each in images.leaves
    ]


def _join_union_all(queries: Sequence[str]) -> str:
    return " UNION ALL ".join(queries)
