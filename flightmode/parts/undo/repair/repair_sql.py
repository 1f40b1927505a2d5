"""Builds the SQL that compares a transaction's rows with today's, and puts them back.  Pure.

All of it runs in the server, on temporary tables.  `o` is a row before the transaction, `n` the row
after it, and `l` the row today.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.model.backups.undo_row_states import UndoRowState, UserTrigger
from flightmode.parts.undo.repair.row_images import ORIGINS, REPAIRED, WRITER, RowImages
from flightmode.parts.undo.repair.table_structure import ForeignKey, UndoRelation, UndoTrigger
from flightmode.postgres.restore.choose_executing_role import StatementRights
from flightmode.postgres.sql.templates import quote_literal, quote_qualified_name, render_sql

EXAMPLES: Final = 3
LISTED: Final = 20
"""How many of the rows that are left alone the report has.  A file has all."""
ORPHANS: Final = "pg_temp.undo_orphans"
_SHOWN_CHARACTERS: Final = 200
_LEAF, _PLACE = '"flightmode leaf"', '"flightmode place"'
_ENABLE: Final = {"O": "ENABLE", "A": "ENABLE ALWAYS", "R": "ENABLE REPLICA"}


@dataclass(frozen=True, slots=True)
class UndoTablePart:
    """One table of an undo."""

    images: RowImages
    today: UndoRelation
    chosen: Sequence[UndoRowState]
    """The states of the rows that go back."""
    earlier: Sequence[Path] = ()
    """Files with the keys of the rows that are repaired already, whatever they look like today."""
    triggers: tuple[UserTrigger, ...] = ()
    origins: Sequence[Path] = ()
    """The files `ORIGINS` of the undos since the transaction."""

    def temp_table_name(self, name: str) -> str:
        return f"pg_temp.undo_{name}_{self.today.oid}"

    @property
    def rights(self) -> StatementRights:
        return StatementRights(changes=(self.today.quoted_name,), uses_temp=True)

    @property
    def chosen_rows_sql(self) -> str:
        return f"p.state IN ({', '.join(map(quote_literal, self.chosen))})"

    @property
    def key_columns(self) -> list[tuple[str, str]]:
        """The numbered columns that identify a row, each with its operator."""
        images = self.images
        if images.key is None:
            return [("copy", "="), ("hash", "=")]
        names = (f"c{images.columns.index(each)}" for each in images.key.columns)
        return list(zip(names, images.key.operators, strict=True))


def _abort_if_any_row(message: str, query: str) -> str:
    """End the transaction if `query` has a row.  Its one column is added to the message."""
    body = render_sql(
        t"DECLARE hit text := (SELECT coalesce(x::text, '') FROM ({query:raw} LIMIT 1) AS q (x)); "
        t"BEGIN IF hit IS NOT NULL THEN RAISE USING MESSAGE = {message} || hit; "
        t"END IF; END"
    )
    return render_sql(t"DO {body}")


def create_input_tables(part: UndoTablePart) -> list[str]:
    """Create the tables that `list_input_files` names."""
    empty = f"SELECT 0::bigint AS copy, ''::bytea AS hash, {part.images.numbered_select_list()}"
    return [
        f"CREATE TABLE {part.temp_table_name('old')} AS {empty} FROM {part.today.from_clause_name} t WITH NO DATA",
        f"CREATE TABLE {part.temp_table_name('new')} (LIKE {part.temp_table_name('old')})",
        f"CREATE TABLE {part.temp_table_name('done')} (mark text)",
        f"CREATE TABLE {part.temp_table_name('generated')} (given bytea, computed bytea)",
        f"CREATE TABLE {part.temp_table_name('writers')} (hash bytea, writer bigint)",
        f"CREATE TABLE {part.temp_table_name('origins')} (hash bytea, writer bigint, origin bigint)",
    ]


def list_input_files(part: UndoTablePart) -> list[tuple[str, Path]]:
    """Return each temporary table with a file that fills it."""
    names = ("old", "new", "writers", "generated") if part.images.generated else ("old", "new", "writers")
    own = [(part.temp_table_name(each), part.images.file_path(each)) for each in names]
    origins = [(part.temp_table_name("origins"), path) for path in part.origins]
    return own + origins + [(part.temp_table_name("done"), each) for each in part.earlier]


def drop_unchanged_rows(part: UndoTablePart) -> list[str]:
    """Forget the rows that the transaction left as they were."""
    images, old, new = part.images, part.temp_table_name("old"), part.temp_table_name("new")
    same = " AND ".join(f"o.{name} {equals} n.{name}" for name, equals in part.key_columns)
    return [
        f"ANALYZE {old}, {new}, {part.temp_table_name('done')}, {part.temp_table_name('generated')}",
        f"ANALYZE {part.temp_table_name('writers')}, {part.temp_table_name('origins')}",
        f"WITH same AS (DELETE FROM {old} o USING {new} n WHERE {same} "
        f"AND {images.row_text_sql('o')} = {images.row_text_sql('n')} RETURNING n.ctid AS place) "
        f"DELETE FROM {new} n USING same WHERE n.ctid = same.place",
    ]


def lock_tables(parts: Sequence[UndoTablePart], tries: int) -> list[str]:
    """Stop the writers of these tables.  Readers go on.

    Each try lets waiting clients through again within a second, which is before one of them would
    be cancelled for a deadlock.  The short `deadlock_timeout` also makes autovacuum give way.
    """
    tables = ", ".join(each.today.from_clause_name for each in parts)
    body = (
        f"BEGIN FOR try IN 1..{tries} LOOP BEGIN LOCK {tables} IN EXCLUSIVE MODE; RETURN; "
        "EXCEPTION WHEN lock_not_available OR deadlock_detected THEN "
        f"IF try = {tries} THEN RAISE lock_not_available; END IF; PERFORM pg_sleep(0.2); "
        "END; END LOOP; END"
    )
    return [
        "SET LOCAL deadlock_timeout = '200ms'",
        "SET LOCAL lock_timeout = '800ms'",
        render_sql(t"DO {body}"),
        "SET LOCAL lock_timeout = '30s'",
    ]


def _current_rows_query(part: UndoTablePart) -> str:
    """Return a query with today's rows.  `is_own` says whether the transaction has written that version.

    Equal values don't show this, so it asks PostgreSQL for the writer.  A version that the undo of a
    later mistake has put back counts as its first writer's.
    """
    images = part.images
    rows = images.select_rows_sql(part.today, f"{WRITER} AS writer")
    is_own = images.is_own_xid_sql("t.writer")
    today = f"SELECT t.*, {is_own} AS is_own FROM ({rows}) t"
    if part.origins:
        origins = part.temp_table_name("origins")
        today = (
            f"SELECT t.*, {is_own} OR r.writer IS NOT NULL AS is_own FROM ({rows}) t "
            f"LEFT JOIN (SELECT DISTINCT hash, writer FROM {origins} WHERE {images.is_own_xid_sql('origin')}) r "
            f"ON r.writer = t.writer AND r.hash = {images.row_hash_sql('t')}"
        )
    if images.key is not None:
        return today
    hashes = f"SELECT hash FROM {part.temp_table_name('old')} UNION SELECT hash FROM {part.temp_table_name('new')}"
    # Among equal rows, the transaction's have the highest numbers, as in the file `new`.
    return (
        "SELECT row_number() OVER (PARTITION BY hash ORDER BY is_own) AS copy, * FROM "
        f"(SELECT {images.row_hash_sql('t')} AS hash, * FROM ({today}) t) t WHERE hash IN ({hashes})"
    )


def _row_states_query(part: UndoTablePart) -> str:
    """Return a query with the cause and the `UndoRowState` of each row."""
    images = part.images
    today = _current_rows_query(part)
    o, n, now = (images.row_text_sql(each) for each in "onl")
    cells = [[f"ROW({row}.{each})::text" for row in "onl"] for each in images.numbered_columns]
    is_back = " AND ".join(f"{old} IN ({new}, {live})" for old, new, live in cells)
    fits = " AND ".join(f"({old} = {new} OR {live} IN ({old}, {new}))" for old, new, live in cells)
    pair = " AND ".join(f"o.{name} {equals} n.{name}" for name, equals in part.key_columns)
    found = " AND ".join(f"l.{name} {eq} coalesce(o.{name}, n.{name})" for name, eq in part.key_columns)
    mark = f"ROW({', '.join(f'coalesce(o.{name}, n.{name})' for name, _ in part.key_columns)})::text"
    return f"""
SELECT o.ctid AS was, n.ctid AS became, l.leaf, l.place, {mark} AS mark,
  d.mark IS NOT NULL AS is_known,
  d.mark IS NULL AND n.ctid IS NOT NULL AND NOT l.is_own AND {now} = {n} AS is_written_again,
  CASE WHEN o.ctid IS NULL THEN 'inserted' WHEN n.ctid IS NULL THEN 'deleted' ELSE 'updated' END
    AS cause,
  CASE WHEN d.mark IS NOT NULL THEN '{UndoRowState.BACK}'
    WHEN l.place IS NULL THEN CASE WHEN o.ctid IS NULL THEN '{UndoRowState.BACK}'
      WHEN n.ctid IS NULL THEN '{UndoRowState.UNTOUCHED}' ELSE '{UndoRowState.CONFLICT}' END
    WHEN n.ctid IS NOT NULL AND {now} = {n} THEN
      CASE WHEN l.is_own THEN '{UndoRowState.UNTOUCHED}' ELSE '{UndoRowState.CONFLICT}' END
    WHEN o.ctid IS NULL THEN '{UndoRowState.CONFLICT}'
    WHEN n.ctid IS NULL THEN CASE WHEN {now} = {o} THEN '{UndoRowState.BACK}' ELSE '{UndoRowState.CONFLICT}' END
    WHEN {is_back} THEN '{UndoRowState.BACK}'
    WHEN {fits} THEN '{UndoRowState.MERGEABLE}'
    ELSE '{UndoRowState.CONFLICT}' END AS state
FROM {part.temp_table_name("old")} o FULL JOIN {part.temp_table_name("new")} n ON {pair}
LEFT JOIN ({today}) l ON {found}
LEFT JOIN (SELECT DISTINCT mark FROM {part.temp_table_name("done")}) d ON d.mark = {mark}"""


def compare_rows(part: UndoTablePart) -> list[str]:
    """Decide about each row, and list what is left alone.  The last statement reports on that."""
    plan = part.temp_table_name("plan")
    alone = f"NOT {part.chosen_rows_sql} AND p.state <> '{UndoRowState.BACK}'"
    some = " UNION ALL ".join(
        f"(SELECT * FROM {plan} p WHERE {which} LIMIT {limit})"
        for which, limit in ((part.chosen_rows_sql, EXAMPLES), (alone, LISTED))
    )
    groups = "cause, state, is_known, is_written_again"
    counts = f"SELECT {groups}, count(*) AS rows FROM {plan} GROUP BY {groups}"
    # Without a key, an equal row may be a later one.  The user then needs the old one.
    doubt = "" if part.images.key else f" OR p.state = '{UndoRowState.BACK}' AND NOT p.is_known"
    listed = _row_details_query(part, f"SELECT * FROM {plan} p WHERE {alone}{doubt}", 1 << 30)
    return [
        f"CREATE TABLE {plan} AS {_row_states_query(part)}",
        f"ANALYZE {plan}",
        *_check_changed_key_pairs(part),
        *_check_exchanged_keys(part),
        f"CREATE TABLE {part.temp_table_name('alone')} AS {listed}",
        "SELECT json_build_object("
        f"'counts', (SELECT json_agg(c) FROM ({counts}) c), "
        f"'examples', (SELECT json_agg(e) FROM ({_row_details_query(part, some, _SHOWN_CHARACTERS)}) e))",
    ]


def save_skipped_rows(part: UndoTablePart, kept: Path) -> str:
    """Write a file.  Only the superuser may do so."""
    path = quote_literal(kept / csv_file_name(part.today, "left-alone"))
    return f"COPY {part.temp_table_name('alone')} TO {path} CSV HEADER"


def csv_file_name(table: UndoRelation, what: str) -> str:
    safe = "".join(each if each.isascii() and each.isalnum() else "_" for each in table.name)
    return f"{safe}.{table.oid}.{what}.csv"


def _row_details_query(part: UndoTablePart, rows: str, characters: int) -> str:
    """Return a query with the three versions of these rows of the plan, as JSON."""
    images = part.images
    names = f"ARRAY[{', '.join(map(quote_literal, images.columns))}]"

    def version(row: str, exists: str) -> str:
        values = ", ".join(
            f"CASE num_nulls({row}.{each}) WHEN 0 THEN left(concat({row}.{each}), {characters}) END"
            for each in images.numbered_columns
        )
        return f"CASE WHEN {exists} IS NOT NULL THEN json_object({names}, ARRAY[{values}]) END"

    return (
        f"SELECT p.state, {version('o', 'p.was')} AS before, {version('n', 'p.became')} AS after, "
        f"{version('l', 'p.place')} AS today FROM ({rows}) p {_join_row_versions(part)} "
        f"LEFT JOIN ({images.select_rows_sql(part.today)}) l ON (l.leaf, l.place) = (p.leaf, p.place)"
    )


def _join_row_versions(part: UndoTablePart) -> str:
    old, new = part.temp_table_name("old"), part.temp_table_name("new")
    return f"LEFT JOIN {old} o ON o.ctid = p.was LEFT JOIN {new} n ON n.ctid = p.became"


def _check_changed_key_pairs(part: UndoTablePart) -> Iterator[str]:
    """A changed key looks like one deleted and one inserted row.  Both go back, or neither.

    After `SET id = id + 1`, all rows between those two look updated, although they have moved.
    """
    table, plan = part.today.label, part.temp_table_name("plan")
    if part.images.key is None:
        text = (
            f"{table} has no primary key, and some of the changed rows were changed again. "
            "Nothing says which old row belongs to which new one"
        )
    elif UndoRowState.CONFLICT not in part.chosen:
        text = (
            f"it replaced rows of {table} or changed their keys, and some were changed again. "
            "Nothing says which old row belongs to which new one. "
            "With --overwrite, all its new rows are deleted, and all old ones come back"
        )
    else:
        return
    yield _abort_if_any_row(
        text,
        f"SELECT '' FROM (SELECT DISTINCT cause, state = '{UndoRowState.UNTOUCHED}' AS goes "
        f"FROM {plan} WHERE cause <> 'updated') p "
        "HAVING count(DISTINCT cause) = 2 AND count(DISTINCT goes) = 2 UNION ALL "
        f"SELECT '' FROM {plan} HAVING count(*) FILTER (WHERE cause = 'inserted') = "
        "nullif(count(*) FILTER (WHERE cause = 'deleted'), 0) AND "
        f"bool_or(cause = 'updated' AND state IN ('{UndoRowState.MERGEABLE}', '{UndoRowState.CONFLICT}'))",
    )


def _check_exchanged_keys(part: UndoTablePart) -> Iterator[str]:
    """Rows that have exchanged their keys look as if they had exchanged their other values.

    A merge would then leave a later change with the key, and not with the row that it was made to.
    A row counts as moved if it has traded all values with another one.  It also does if it equals
    another old row in all columns that have kept their set of values, which `updated_at` has not.
    """
    images, plan = part.images, part.temp_table_name("plan")
    names = [each for each in images.numbered_columns if each not in dict(part.key_columns)]
    if images.key is None or not names or UndoRowState.MERGEABLE not in part.chosen:
        return
    old, new, live = ([f'hashtextextended(ROW({row}.{each})::text COLLATE "C", 0)' for each in names] for row in "onl")
    keeps = " OR ".join(f"{o} = {n} AND {n} <> {e}" for o, n, e in zip(old, new, live, strict=True))
    places = range(1, len(names) + 1)
    stays = ", ".join(
        f"sum(old[{at}]) = sum(new[{at}]) OR sum(old[{at}]::numeric - new[{at}]) FILTER (WHERE cause = 'updated') = 0"
        for at in places
    )
    was, became = (
        f"ARRAY[{', '.join(f'CASE WHEN stays[{at}] THEN {row}[{at}] END' for at in places)}]" for row in ("old", "new")
    )
    later = f"{part.chosen_rows_sql} AND p.state <> '{UndoRowState.UNTOUCHED}'"
    yield _abort_if_any_row(
        f"rows of {part.today.label} have exchanged their keys or their values, and some were "
        "changed again. Nothing says to which old row a later change belongs",
        f"""
WITH pair AS MATERIALIZED (
  SELECT p.cause, CASE WHEN p.was IS NOT NULL THEN ARRAY[{", ".join(old)}] END AS old,
    CASE WHEN p.became IS NOT NULL THEN ARRAY[{", ".join(new)}] END AS new,
    p.cause = 'updated' AND p.place IS NOT NULL AND {later} AND ({keeps}) AS keeps
  FROM {plan} p {_join_row_versions(part)}
  LEFT JOIN ({images.select_rows_sql(part.today)}) l ON (l.leaf, l.place) = (p.leaf, p.place)
  WHERE EXISTS (SELECT FROM {plan} p WHERE {later})
), seen AS MATERIALIZED (
  SELECT pair.*, {was} AS was, {became} AS became
  FROM pair, (SELECT ARRAY[{stays}] AS stays FROM pair) AS columns
)
SELECT '' FROM (
  (SELECT became FROM seen WHERE keeps AND was <> became INTERSECT SELECT was FROM seen)
  UNION ALL (SELECT new || old FROM seen WHERE keeps AND old <> new
    INTERSECT SELECT old || new FROM seen)
) AS moved""",
    )


def delete_chosen_rows(part: UndoTablePart) -> list[str]:
    """Delete the chosen rows, and prepare those that replace them.

    An UPDATE could not set an identity column, and fails when two rows exchange a unique value.
    """
    table, plan, removed = part.today, part.temp_table_name("plan"), part.temp_table_name("removed")
    values = ", ".join(
        render_sql(
            t"CASE WHEN p.cause = 'updated' AND p.place IS NOT NULL AND ROW(o.c{at})::text = "
            t"ROW(n.c{at})::text THEN r.{name:i} ELSE o.c{at} END AS c{at}"
        )
        for at, name in enumerate(part.images.columns)
    )
    return [
        f"CREATE TABLE {removed} AS WITH gone AS (DELETE FROM {table.from_clause_name} t USING {plan} p "
        f"WHERE (t.tableoid, t.ctid) = (p.leaf, p.place) AND {part.chosen_rows_sql} "
        f"RETURNING t.tableoid AS {_LEAF}, t.ctid AS {_PLACE}, t.*) TABLE gone",
        f"ANALYZE {removed}",
        f"CREATE TABLE {part.temp_table_name('ready')} AS SELECT {values} FROM {plan} p {_join_row_versions(part)} "
        f"LEFT JOIN {removed} r ON (r.{_LEAF}, r.{_PLACE}) = (p.leaf, p.place) "
        f"WHERE p.was IS NOT NULL AND {part.chosen_rows_sql}",
        f"CREATE TABLE {part.temp_table_name('marks')} AS SELECT mark FROM {plan} p WHERE {part.chosen_rows_sql}",
    ]


def insert_old_rows(part: UndoTablePart) -> str:
    """Insert the prepared rows.  It has no expression of ours, so any settings will do."""
    names = ", ".join(map(quote_qualified_name, part.images.columns))
    return (
        f"CREATE TABLE {part.temp_table_name('added')} AS WITH put AS (INSERT INTO {part.today.quoted_name} AS t "
        f"({names}) OVERRIDING SYSTEM VALUE TABLE {part.temp_table_name('ready')} "
        f"RETURNING t.tableoid AS {_LEAF}, t.ctid AS {_PLACE}, t.*) TABLE put"
    )


def list_origins(part: UndoTablePart) -> str:
    """List the old row versions that are back unchanged, each with its new writer and its first one."""
    row_hash, _ = part.images.column_hashes_sql()
    return (
        f"CREATE TABLE {part.temp_table_name('put_back')} AS SELECT DISTINCT w.hash, {WRITER} AS writer, "
        f"w.writer AS origin FROM {part.temp_table_name('added')} a "
        f"JOIN {part.today.from_clause_name} t ON (t.tableoid, t.ctid) = (a.{_LEAF}, a.{_PLACE}) "
        f"JOIN (SELECT DISTINCT hash, writer FROM {part.temp_table_name('writers')}) w ON w.hash = {row_hash}"
    )


def save_overwritten_rows(part: UndoTablePart, kept: Path) -> list[str]:
    """Write the replaced rows, the repaired keys and the origins to files.  Only the superuser may do so."""
    names = ", ".join(map(quote_qualified_name, part.images.columns))
    path = quote_literal(kept / csv_file_name(part.today, "overwritten"))
    return [
        f"COPY {part.temp_table_name('removed')} ({names}) TO {path} CSV HEADER",
        f"COPY {part.temp_table_name('marks')} TO {part.images.file_path_literal(REPAIRED)}",
        f"COPY {part.temp_table_name('put_back')} TO {part.images.file_path_literal(ORIGINS)}",
    ]


def count_recomputed_rows(part: UndoTablePart) -> list[str]:
    """Count the rows that are as before, except for a generated column."""
    given, computed = part.images.column_hashes_sql()
    known = f"SELECT FROM {part.temp_table_name('generated')} g WHERE g.given = {given}"
    return [
        f"ANALYZE {part.temp_table_name('added')}",
        f"SELECT count(*) FROM {part.temp_table_name('added')} t WHERE {bool(part.images.generated)} "
        f"AND EXISTS ({known}) AND NOT EXISTS ({known} AND g.computed = {computed})",
    ]


def verify_repair(part: UndoTablePart) -> str:
    """Compare again.  No chosen row may be left."""
    why = "" if part.images.key else ": it has no primary key, and equal rows came or went since"
    text = f"{part.today.label} would not have the old rows afterwards{why}"
    return _abort_if_any_row(text, f"SELECT '' FROM ({_row_states_query(part)}) p WHERE {part.chosen_rows_sql}")


def toggle_trigger(trigger: UndoTrigger, *, back: bool = False) -> str:
    """Keep a user's trigger from firing, or make a constraint's fire.  `back` reverts that."""
    how = "ENABLE ALWAYS" if trigger.is_check else "DISABLE"
    how = _ENABLE[trigger.enabled] if back else how
    return render_sql(t"ALTER TABLE ONLY {trigger.table.quoted_name:raw} {how:raw} TRIGGER {trigger.name:i}")


def check_foreign_key(key: ForeignKey, parts: Sequence[UndoTablePart], *, is_new: bool) -> Iterator[str]:
    """Check the changed rows against a foreign key, whose triggers did not fire.

    The table `ORPHANS` has the values that broke it before the transaction.  `is_new` means that
    the key was added since as `NOT VALID`, so that it would never have checked the old rows.
    """
    by_root = {each.today.oid: each for each in parts}
    child, parent = by_root.get(key.child.root), by_root.get(key.parent.root)
    ours, shown, refers, where = _foreign_key_fragments(key)
    theirs = [quote_qualified_name(each) for each in key.parent_columns]
    is_illegal = f"NOT EXISTS (SELECT FROM {ORPHANS} x WHERE x.value = {shown})"
    if child is not None and not is_new:
        was = f"ROW({', '.join(f'r.{each}' for each in ours)})::text"
        added = (
            f"{child.temp_table_name('added')} c WHERE {_table_rows_condition('c', key.child)} AND {is_illegal} "
            f"AND NOT EXISTS (SELECT FROM {child.temp_table_name('removed')} r WHERE {was} = {shown})"
        )
        yield _abort_if_any_row(
            f"a row of {key.child.label} would refer to a row of {key.parent.label} that was "
            f"deleted since. Undo that first. The foreign key {key.name} fails for {where}",
            f"SELECT {shown} FROM {added} AND num_nulls({', '.join(f'c.{c}' for c in ours)}) = 0 "
            f"AND NOT EXISTS (SELECT FROM {key.parent.from_clause_name} p WHERE {refers})",
        )
    if parent is not None:
        stays = _equality_condition("q", theirs, key.to_parent, "p", theirs)
        yield _abort_if_any_row(
            f"a later row of {key.child.label} refers to a row of {key.parent.label} that the undo "
            f"would remove. Change that row first. The foreign key {key.name} fails for {where}",
            f"SELECT {shown} FROM {parent.temp_table_name('removed')} p "
            f"JOIN {key.child.from_clause_name} c ON {refers} "
            f"WHERE {_table_rows_condition('p', key.parent)} AND {is_illegal} "
            f"AND NOT EXISTS (SELECT FROM {key.parent.from_clause_name} q WHERE {stays})",
        )
        yield from _check_reused_keys(key, child, parent)


def _check_reused_keys(key: ForeignKey, child: UndoTablePart | None, parent: UndoTablePart) -> Iterator[str]:
    """Keep the children of a deleted row apart from those of a later row with the same key."""
    ours, shown, refers, where = _foreign_key_fragments(key)
    is_later = "true"
    if child is not None:
        same = f"(a.{_LEAF}, a.{_PLACE}) = (c.tableoid, c.ctid)"
        is_later = f"NOT EXISTS (SELECT FROM {child.temp_table_name('added')} a WHERE {same})"
    yield _abort_if_any_row(
        f"a later row of {key.parent.label} has taken the key of a deleted one. Its rows in "
        f"{key.child.label} would then belong to the old one. "
        f"Give it another key first: {where}",
        f"SELECT {shown} FROM {parent.temp_table_name('plan')} q JOIN {parent.temp_table_name('removed')} p "
        f"ON (p.{_LEAF}, p.{_PLACE}) = (q.leaf, q.place) JOIN {key.child.from_clause_name} c ON {refers} "
        f"WHERE q.cause = 'deleted' AND {_table_rows_condition('p', key.parent)} AND {is_later}",
    )
    if child is not None and {*key.parent_columns} <= {*parent.images.columns}:
        old = [f"c{parent.images.columns.index(each)}" for each in key.parent_columns]
        yield _abort_if_any_row(
            f"old rows of {key.child.label} would belong to a later row of {key.parent.label}, "
            f"which has taken the key of a deleted one. Give it another key first: {where}",
            f"SELECT {shown} FROM {parent.temp_table_name('plan')} p {_join_row_versions(parent)} JOIN "
            f"{child.temp_table_name('added')} c ON {_equality_condition('o', old, key.to_child, 'c', ours)} WHERE "
            f"p.cause = 'deleted' AND p.state = '{UndoRowState.CONFLICT}' AND NOT {parent.chosen_rows_sql}",
        )


def _foreign_key_fragments(key: ForeignKey) -> tuple[list[str], str, str, str]:
    """Return the child's columns, their text, the join with the parent, and a message's end."""
    ours, theirs = ([*map(quote_qualified_name, names)] for names in (key.child_columns, key.parent_columns))
    shown = f"ROW({', '.join(f'c.{each}' for each in ours)})::text"
    refers = _equality_condition("p", theirs, key.to_child, "c", ours)
    return ours, shown, refers, f"({', '.join(key.child_columns)}) = "


def _equality_condition(one: str, ones: list[str], operators: list[str], two: str, twos: list[str]) -> str:
    triples = zip(ones, operators, twos, strict=True)
    return " AND ".join(f"{one}.{left} {equals} {two}.{right}" for left, equals, right in triples)


def _table_rows_condition(row: str, table: UndoRelation) -> str:
    """Return a condition for the rows of `table`.  A foreign key may be one partition's only."""
    if table.root == table.oid:
        return "true"
    return f"{row}.{_LEAF} IN (SELECT relid FROM pg_partition_tree({table.oid}))"
