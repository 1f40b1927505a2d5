"""Records what a database answers its owner in a fresh login, and compares two such records.

It uses nothing of the product: plain PostgreSQL is the judge.
"""

import re
import subprocess
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg

from bench.databases.schema_values import SETTINGS

Answers = dict[tuple[str, str], tuple[str, ...]]
"""The lines of each answer, by its kind and its subject."""

FAILED = "fails: "
_OWN = "nspname !~ '^pg_' AND nspname <> 'information_schema'"
_RELATIONS = f"""
SELECT relkind::text, format('%I.%I', nspname, relname), nspname || '.' || relname,
  relforcerowsecurity
FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p', 'v', 'm', 'S') AND {_OWN} ORDER BY c.oid
"""
_INDEXES = f"""
SELECT nspname || '.' || c.relname, indrelid::regclass::text, pg_get_indexdef(c.oid, 1, false),
  coalesce(pg_get_expr(indpred, indrelid), 'true'), opcname::text, amname::text,
  (SELECT relkind = 'm' FROM pg_class WHERE oid = indrelid)
FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid
JOIN pg_namespace AS n ON n.oid = relnamespace
JOIN pg_opclass AS o ON o.oid = indclass[0] JOIN pg_am AS a ON a.oid = relam
WHERE relkind = 'i' AND {_OWN}
"""
_MATCHES = {
    ("gin", "tsvector_ops"): "@@ quote_literal((tsvector_to_array(sought))[1])::tsquery",
    ("gin", "array_ops"): "@> sought",
    ("gin", "jsonb_ops"): "@> sought",
}
_PLANS = "SET enable_seqscan = {0}; SET enable_indexscan = {1}; SET enable_bitmapscan = {1}"
_NEXT_VALUE = """
SELECT last_value + CASE WHEN is_called THEN seqincrement ELSE 0 END
FROM {}, pg_sequence WHERE seqrelid = $name${}$name$::regclass
"""
_LOCALE = """
SELECT value FROM pg_database AS d, jsonb_each_text(to_jsonb(d)) WHERE datname = current_database()
AND key IN ('encoding', 'datcollate', 'datctype', 'datlocprovider', 'daticulocale', 'datlocale')
"""
_LARGE_OBJECTS = "SELECT oid || ' ' || md5(lo_get(oid)) FROM pg_largeobject_metadata"
_ENTRY = re.compile(r"^--\n-- Name: (.*); Type: (.*); Schema: (.*); Owner: .*\n--\n", re.MULTILINE)
_NOISE = re.compile(r"$|--$|-- PostgreSQL database dump|\\(un)?restrict |SET default_table")
_OF_OWNERS = re.compile(r"ALTER .* OWNER TO .*;$")
_POLICY_ROLES = re.compile(r"^(CREATE POLICY .*) TO .*?( USING)")
_NAMED_NOT_NULL = re.compile(r' CONSTRAINT ("([^"]|"")*"|\S+)(?= NOT NULL)')
_PINNED_PATH = re.compile(r"\s+SET search_path TO ")
_SHOWN = 3


@dataclass(frozen=True, slots=True)
class Leeway:
    """What a command may change."""

    owner: bool = False
    """Another role owns everything, and grants are gone."""
    gaps: bool = False
    """A sequence may skip values, as after a crash."""
    version: bool = False
    """The server spells views and NOT NULL differently."""


@dataclass(frozen=True, slots=True)
class Difference:
    kind: str
    subject: str
    detail: str

    def __str__(self) -> str:
        return f"{self.kind} {self.subject}: {self.detail}"


class _Login:
    """A session whose changes are all rolled back."""

    def __init__(self, link: psycopg.Connection[Any]) -> None:
        self.link = link

    def fetch(self, statements: str) -> list[Any]:
        """Return the rows of the last statement."""
        cursor = self.link.execute(statements.encode())
        while cursor.nextset():
            continue
        return cursor.fetchall() if cursor.description else []

    def ask(self, query: str, first: str = "") -> tuple[str, ...]:
        """Return the sorted answer as text, or the error.  `first` runs before the query."""
        try:
            rows = self.fetch(f"BEGIN; {first}; SELECT answer::text FROM ({query}) AS q (answer)")
            return tuple(sorted(str(each) for (each,) in rows))
        except psycopg.Error as error:
            return (f"{FAILED}{error.diag.message_primary}",)
        finally:
            self.link.execute("ROLLBACK")


def record_answers(conninfo: str, bin_dir: Path, questions: Sequence[str] = ()) -> Answers:
    """Log in, and ask everything.  The database stays as it is."""
    options: dict[str, Any] = {"client_encoding": "UTF8", "prepare_threshold": None}
    with psycopg.connect(conninfo, autocommit=True, **options) as link:
        login = _Login(link)
        # A disabled plan looks so costly that each query would be compiled.
        login.fetch("SET jit = off")
        answers = dict(_ask_settings(login))
        answers |= {("answer to", each): login.ask(each) for each in questions}
        answers |= _ask_relations(login)
        answers |= _ask_indexes(login)
        answers["large objects", ""] = login.ask(_LARGE_OBJECTS)
    return answers | _dump_schema(conninfo, bin_dir)


def _ask_settings(login: _Login) -> Iterator[tuple[tuple[str, str], tuple[str, ...]]]:
    # An extension's setting is known only once its library is loaded.
    login.ask("SELECT show_limit()")
    names = ", ".join(f"current_setting('{each}', true)" for each in SETTINGS)
    for name, value in zip(SETTINGS, login.fetch(f"SELECT {names}")[0], strict=True):
        yield ("setting", name), (value or "",)
    # The text of the path may change with the owner's name, but not its effect.
    yield ("setting", "search_path"), login.ask("SELECT current_schemas(false)")
    yield ("setting", "locale"), login.ask(_LOCALE)


def _ask_relations(login: _Login) -> Iterator[tuple[tuple[str, str], tuple[str, ...]]]:
    relations = login.fetch(_RELATIONS)
    for kind, sql, name, is_forced in relations:
        rows, exact = f"SELECT t FROM ONLY {sql} AS t", "SET extra_float_digits = 3"
        if kind == "S":
            yield ("sequence", name), login.ask(_NEXT_VALUE.format(sql, sql))
        elif kind == "v":
            yield ("view", name), login.ask(rows, exact)
        elif kind == "m":
            yield ("materialized view", name), login.ask(rows, exact)
            yield ("REFRESH", name), login.ask(rows, f"REFRESH MATERIALIZED VIEW {sql}; {exact}")
        elif is_forced:
            yield ("visible rows", name), login.ask(f"SELECT t FROM {sql} AS t", exact)
            unforce = f"ALTER TABLE {sql} NO FORCE ROW LEVEL SECURITY"
            yield ("rows", name), login.ask(rows, f"{unforce}; {exact}")
        else:
            yield ("rows", name), login.ask(rows, exact)
    tables = ", ".join(sql for kind, sql, _, _ in relations if kind in "rpm")
    yield ("ANALYZE", ""), login.ask("SELECT 'works'", tables and f"ANALYZE {tables}")


def _ask_indexes(login: _Login) -> Iterator[tuple[tuple[str, str], tuple[str, ...]]]:
    """Look up each row's value, through the index and by a sequential scan."""
    for name, table, key, predicate, operators, method, is_of_view in login.fetch(_INDEXES):
        match = _MATCHES.get((method, operators), "= sought")
        query = (
            f"SELECT (SELECT count(*) FROM ONLY {table} WHERE ({key}) {match} AND {predicate}) "
            f"FROM (SELECT {key} AS sought, tableoid FROM ONLY {table} OFFSET 0) AS each"
        )
        through = login.ask(query, _PLANS.format("off", "on"))
        scanned = login.ask(query, _PLANS.format("on", "off"))
        # The rows of a materialized view may be newer than the original's.
        yield ("index", name), tuple(x for x in through if not is_of_view or FAILED in x)
        if through != scanned:
            yield ("index against a scan", name), (f"finds {through}, and a scan {scanned}",)


def _dump_schema(conninfo: str, bin_dir: Path) -> Answers:
    argv = [str(bin_dir / "pg_dump"), "--schema-only", "--encoding=UTF8", f"--dbname={conninfo}"]
    done = subprocess.run(argv, capture_output=True, encoding="utf-8", check=False)
    if done.returncode:
        return {("definition", ""): (f"{FAILED}{done.stderr}",)}
    pieces, answers = _ENTRY.split(done.stdout)[1:], Answers()
    for name, kind, schema, text in zip(*(pieces[at::4] for at in range(4)), strict=True):
        lines = tuple(each for each in text.split("\n") if not _NOISE.match(each))
        # Some versions count large objects as schema.
        if not kind.startswith("BLOB"):
            key = ("definition", f"{kind} {schema}.{name}")
            answers[key] = answers.get(key, ()) + lines
    return answers


def _level_definition(subject: str, lines: Sequence[str], leeway: Leeway) -> Sequence[str]:
    """Remove from a definition what the command may change."""
    if leeway.owner:
        if subject.startswith(("ACL ", "COMMENT -.EXTENSION", "SCHEMA -.public")):
            return ()
        lines = [_POLICY_ROLES.sub(r"\1\2", x) for x in lines if not _OF_OWNERS.match(x)]
    if leeway.version:
        if subject.startswith(("VIEW ", "MATERIALIZED VIEW ")):
            return lines[:1]
        # A function keeps its meaning on a later version only with a path of its own.
        lines = [_NAMED_NOT_NULL.sub("", x) for x in lines if not _PINNED_PATH.match(x)]
    return lines


def compare_answers(original: Answers, found: Answers, leeway: Leeway) -> list[Difference]:
    """Return how `found` differs from `original`.  Pure."""
    differences = []
    for key in sorted({*original, *found}):
        kind, subject = key
        old: Sequence[str] = original.get(key, ())
        new: Sequence[str] = found.get(key, ())
        if kind == "definition":
            old, new = (_level_definition(subject, each, leeway) for each in (old, new))
        if old == new:
            continue
        # A copy may have computed a stale materialized view again.
        if kind == "materialized view" and new == original.get(("REFRESH", subject)):
            continue
        if kind == "sequence" and leeway.gaps and _is_further(old, new):
            continue
        differences.append(Difference(kind, subject, _describe_change(old, new)))
    return differences


def _is_further(old: Sequence[str], new: Sequence[str]) -> bool:
    return all(x and x[0].isdigit() for x in (old, new)) and int(new[0]) > int(old[0])


def _describe_change(old: Sequence[str], new: Sequence[str]) -> str:
    lacks, has = Counter(old) - Counter(new), Counter(new) - Counter(old)
    parts = [
        f"{verb} {lines.total()}: {' | '.join(list(lines)[:_SHOWN])}"
        for verb, lines in (("lacks", lacks), ("has", has))
        if lines
    ]
    return "; ".join(parts) or "the order differs"
