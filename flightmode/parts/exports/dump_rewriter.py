"""Rewrites pg_dump's script for a server on which the user is no superuser.

The script computes generated columns, indexes and materialized views under the database's own
settings, and stores these settings in the database that it fills.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from functools import partial
from string.templatelib import Template
from typing import IO, Final

from flightmode.parts.exports.materialized_view_check import build_view_check
from flightmode.parts.exports.source_database_properties import LOCALE_PROBE, ExportFacts
from flightmode.parts.imports.postgres.checks import FIXED_PATH_SINCE
from flightmode.parts.imports.postgres.copy_database_settings import LIBRARY_CALLS, can_affect_results, is_like_c_locale
from flightmode.parts.imports.postgres.dump_archive import SET_PATH
from flightmode.parts.imports.postgres.dump_splitter import AFTER, BEFORE, DumpSection, DumpSplitter
from flightmode.parts.imports.postgres.fact_types import format_name_list
from flightmode.parts.imports.postgres.search_path_parsing import join_path, list_ddl_schemas, split_path
from flightmode.parts.imports.postgres.suspend_constraints import EXACT_CONSTANTS, FRAGILE
from flightmode.parts.imports.postgres.temporary_function_search_path import build_path_change
from flightmode.postgres.sql.row_transfer_session import READING_TEXT
from flightmode.postgres.sql.templates import quote_literal, render_sql

_OF_STATEMENTS: Final = ("standard_conforming_strings", "search_path")
_OF_THE_SCRIPT: Final = (*_OF_STATEMENTS, *READING_TEXT, "lc_monetary")
"""The text of the script needs its own values of these."""
_AFTER_TABLES: Final = ("TABLE DATA", "CONSTRAINT", "INDEX", "MATERIALIZED VIEW DATA")
_NAME: Final = rb'(?:"(?:[^"]|"")+"|[^\s",.;]+)'
_POLICY: Final = re.compile(
    rb"(CREATE POLICY %s ON %s\.%s(?: AS \w+)?(?: FOR \w+)? TO )(%s(?:, %s)*)(.*)" % ((_NAME,) * 5), re.DOTALL
)
_STATEMENT: Final = re.compile(
    rb"(?P<head>(?:--.*\n|\n)*)(?P<statement>(?s:.*?;))"
    rb"(?P<tail>\n(?:\n|SET default_\w+ = (?:''|\w+|\"\w+\");\n|--\n)*)"
)
"""No line of the tail can be the end of a literal or a name."""
_TRY_SETTINGS: Final = """
DECLARE one record; BEGIN
  FOR one IN SELECT * FROM (VALUES {values}) AS wanted (name, value) LOOP
    BEGIN PERFORM pg_catalog.set_config(one.name, one.value, false);
    EXCEPTION WHEN OTHERS THEN RAISE DEBUG 'the end of the file reports %', one.name; END;
  END LOOP;
END
"""
_STORE_SETTINGS: Final = """
DECLARE one record; call text; change text; missing text[];
  here text := quote_ident(current_database());
BEGIN
  FOR call IN {library_calls} LOOP
    BEGIN EXECUTE call; EXCEPTION WHEN OTHERS THEN RAISE DEBUG '%', SQLERRM; END;
  END LOOP;
  FOR one IN SELECT wanted.*, source FROM (VALUES {values}) AS wanted (name, value, is_needed)
    LEFT JOIN pg_settings USING (name)
    WHERE reset_val IS DISTINCT FROM value OR source IN ('client', 'user')
  LOOP
    change := format('SET %I = %L', one.name, one.value);
    IF one.name = 'search_path' THEN
      change := 'SET search_path FROM CURRENT';
      PERFORM set_config('search_path', one.value, true);
    END IF;
    BEGIN
      IF one.source IS NULL THEN
        EXECUTE format('RESET %I', one.name);
        CONTINUE WHEN current_setting(one.name, true) = one.value;
      END IF;
      BEGIN EXECUTE format('ALTER DATABASE %s %s', here, change);
      EXCEPTION WHEN insufficient_privilege THEN
        EXECUTE format('ALTER ROLE SESSION_USER IN DATABASE %s %s', here, change);
      END;
      IF EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) AS own
        WHERE setrole = to_regrole(quote_ident(session_user))
          AND lower(split_part(own, '=', 1)) = lower(one.name))
      THEN EXECUTE format('ALTER ROLE SESSION_USER IN DATABASE %s %s', here, change); END IF;
    EXCEPTION WHEN OTHERS THEN
      RAISE WARNING 'The setting % was not stored: %', one.name, SQLERRM;
      IF one.is_needed THEN missing := missing || format('ALTER DATABASE %s %s;', here, change);
      END IF;
    END;
    PERFORM pg_catalog.set_config('search_path', '', true);
  END LOOP;
  PERFORM set_config('flightmode.missing', coalesce(array_to_string(missing, ' '), ''), false);
END
"""
_DROP_CHECKS: Final = f"""
DECLARE one record; dropped text[] := ARRAY[]::text[]; BEGIN {EXACT_CONSTANTS.strip()};
  LOOP
    FOR one IN SELECT * FROM ({FRAGILE}) AS fragile (label, removal, addition, remark) LOOP
      EXECUTE one.removal;
      dropped := ARRAY[one.addition, one.remark] || dropped;
    END LOOP;
    EXIT WHEN NOT FOUND;
  END LOOP;
  PERFORM set_config('flightmode.checks', dropped::text, false);
END
"""
_ADD_CHECKS: Final = """
DECLARE one text; BEGIN
  FOREACH one IN ARRAY current_setting('flightmode.checks')::text[] LOOP
    BEGIN EXECUTE one;
    EXCEPTION WHEN check_violation THEN
      EXECUTE one || ' NOT VALID';
      RAISE WARNING '%, so it is now NOT VALID', SQLERRM;
    END;
  END LOOP;
END
"""
"""These two do what `suspend_constraints` does for an import."""
_PIECE_BYTES: Final = 1 << 20
_REPORT_SETTINGS: Final = """
BEGIN IF current_setting('flightmode.missing') <> '' THEN
  RAISE 'All rows are loaded, but queries can give other answers until a superuser runs: %',
    current_setting('flightmode.missing');
END IF; END
"""
_REFRESH: Final = b"""
DECLARE waiting text[] := ARRAY[%s]; later text[]; one text; BEGIN
  WHILE cardinality(waiting) > 0 LOOP
    later := ARRAY[]::text[];
    FOREACH one IN ARRAY waiting LOOP
      BEGIN EXECUTE one;
      EXCEPTION WHEN object_not_in_prerequisite_state THEN
        later := later || one;
        IF later = waiting THEN RAISE; END IF;
      END;
    END LOOP;
    waiting := later;
  END LOOP;
END
"""
"""A function can hide that one view reads another.  A view that meets an empty one waits."""
_CREATE_POLICY: Final = b"""
BEGIN EXECUTE %s || (
  SELECT concat_ws(', ', string_agg(quote_ident(rolname), ', '),
    CASE WHEN bool_or(pg_has_role(oid, 'USAGE')) IS NOT TRUE THEN 'CURRENT_USER' END)
  FROM pg_roles WHERE rolname = ANY (ARRAY[%s])) || %s;
END
"""
"""The role that loads the file takes the owner's place.  Missing roles are left out."""
_NO_TIMEOUT: Final = b"""
BEGIN IF pg_catalog.current_setting('transaction_timeout', true) IS NOT NULL THEN
  SET transaction_timeout = 0;
END IF; END
"""
"""pg_dump sets this from version 17 on, and an older server would stop at that line."""
_IF_ALLOWED: Final = b"""
BEGIN EXECUTE %s; EXCEPTION WHEN insufficient_privilege THEN RAISE NOTICE '%%', SQLERRM; END
"""


def list_warnings(facts: ExportFacts) -> Iterator[str]:
    """Yield what the operator must know before the file is loaded."""
    if facts.role_readers:
        yield (
            f"These objects ask for the current role: {format_name_list(facts.role_readers)}. "
            f"They give the same answers only to a role with the name {facts.owner}."
        )
    if unread := [each for each in facts.views if each not in facts.view_hashes]:
        yield (
            f"The export could not log in as the owner of {format_name_list(unread)}, and read the rows. "
            "So the load can't compare these materialized views, and ends with an error."
        )


def _quote_literal(text: bytes) -> bytes:
    return b"'" + text.replace(b"'", b"''") + b"'"


def _build_do_block(code: bytes) -> bytes:
    tag = b"$export$"
    while tag in code:
        tag = tag[:-1] + b"_$"
    return b"DO " + tag + code + tag + b";\n\n"


def _build_set_search_path(schemas: list[str]) -> str:
    return SET_PATH.format(quote_literal(join_path(schemas)))


def _format_search_path(text: str, facts: ExportFacts) -> str:
    """Keep `"$user"` only where it means the same for the role that loads the file."""
    return render_sql(
        t"CASE WHEN current_user <> {facts.owner} AND EXISTS (SELECT FROM pg_namespace WHERE nspname IN "
        t"(current_user, {facts.owner})) THEN {join_path(facts.path)} ELSE {text} END"
    )


def _build_schema_refusal(facts: ExportFacts) -> Template:
    """It comes first: a row, an index or a view that calls such a function can fail, or be wrong."""
    return t"""
BEGIN IF current_user <> {facts.owner} AND (current_user = ANY (ARRAY[{facts.schemas}]::name[])
  OR EXISTS (SELECT FROM pg_namespace WHERE nspname = current_user))
THEN RAISE '"$user" would mean the schema % in these objects: %. %',
  current_user, {format_name_list(facts.user_paths)}, 'Load the file as a role whose name no schema has.';
END IF; END
"""


def _build_role_report(facts: ExportFacts) -> Template:
    return t"""
BEGIN IF current_user <> {facts.owner} AND current_setting('is_superuser') = 'off' THEN
  RAISE 'All rows are loaded, but these objects give % other answers than they gave %: %',
    current_user, {facts.owner}, {format_name_list(facts.role_readers)};
END IF; END
"""


def _build_bypass_report(facts: ExportFacts) -> Template:
    attribute = "BYPASSRLS" if facts.owner_bypasses else "NOBYPASSRLS"
    return t"""
BEGIN IF (SELECT rolbypassrls <> {facts.owner_bypasses} AND NOT rolsuper FROM pg_roles
  WHERE rolname = current_user)
THEN RAISE 'All rows are loaded, but % sees other rows than % saw, until it has %: %',
  current_user, {facts.owner}, {attribute}, {format_name_list(facts.forced)};
END IF; END
"""


def _build_locale_report(facts: ExportFacts) -> Template:
    options = render_sql(t"ENCODING {facts.encoding} {facts.locale:raw}")
    return t"""
BEGIN IF {LOCALE_PROBE:raw} <> {facts.locale_probe} OR current_setting('server_encoding') <> {facts.encoding} THEN
  RAISE 'All rows are loaded, but ORDER BY, lower() or upper() give other answers here. %',
    'For the same ones, load the file into a database with ' || {options};
END IF; END
"""


class ScriptRewriter:
    """Takes pg_dump's script piece by piece, and yields the pieces of the export."""

    def __init__(self, facts: ExportFacts, spool: IO[bytes]) -> None:
        """`spool` is an empty file for the rows that must come after all others."""
        self._facts, self._spool, self._splitter = facts, spool, DumpSplitter()
        self._has_tables = self._is_in_data = self._is_late = False
        self._copy: bytes | None = None
        """A COPY that waits for its first row."""
        self._refreshes = list[bytes]()
        self._waiting = list[DumpSection]()
        """The first late table, and the definitions after it.  Early tables pass them."""

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Take the next piece."""
        for piece in self._splitter.feed(data):
            yield from self._rewrite_piece(piece)

    def close(self) -> Iterator[bytes]:
        """Yield the rest."""
        yield from self._rewrite_piece(self._splitter.close())

    def _rewrite_piece(self, piece: DumpSection | bytes) -> Iterator[bytes]:
        if isinstance(piece, DumpSection):
            yield from self._emit_entry_preamble(piece.kind)
            table = piece.label.removeprefix("table ")
            waits = bool(self._waiting) and table not in self._facts.order.early
            if not self._has_tables and (waits or table in self._facts.order.late):
                self._waiting.append(piece)
            else:
                yield self._rewrite_entry(piece)
            return
        copy, self._copy = self._copy or b"", None
        # Even an empty COPY needs rights on the table, which an extension may own.
        rows = b"" if copy and piece == b"\\.\n" else copy + piece
        if self._is_late:
            self._spool.write(rows)
        else:
            yield rows

    def _emit_entry_preamble(self, kind: str) -> Iterator[bytes]:
        """Yield the statements that an entry of this kind needs before it."""
        facts = self._facts
        if kind in (*_AFTER_TABLES, AFTER) and not self._has_tables:
            self._has_tables = True
            yield from map(self._rewrite_entry, self._waiting)
            for each in facts.path_functions:
                yield self._encode(build_path_change(each, facts.path).as_string() + ";\n")
        if kind == "TABLE DATA" and not self._is_in_data:
            self._is_in_data = True
            yield _build_do_block(_DROP_CHECKS.encode())
            # A text search configuration of the database exists only now.
            yield self._encode(self._build_session_settings() + _build_set_search_path([*facts.path]))
        elif kind not in ("", "TABLE DATA") and self._is_in_data:
            self._is_in_data = False
            self._spool.seek(0)
            yield from iter(partial(self._spool.read, _PIECE_BYTES), b"")
            self._spool.truncate(self._spool.seek(0))
            yield self._encode(_build_set_search_path(list_ddl_schemas(facts.path)))
            yield _build_do_block(_ADD_CHECKS.encode())

    def _rewrite_entry(self, entry: DumpSection) -> bytes:
        if entry.kind == BEFORE:
            return self._rewrite_header(entry.text)
        if entry.kind == AFTER:
            return b"\n" + self._build_footer() + b"--\n" + entry.text
        if entry.kind == "TABLE DATA":
            table = entry.label.removeprefix("table data ")
            self._copy, self._is_late = entry.text, table in self._facts.order.late
            return b""
        if entry.kind not in ("COMMENT", "SCHEMA", "POLICY", "MATERIALIZED VIEW DATA") or not (
            parts := _STATEMENT.fullmatch(entry.text)
        ):
            return entry.text
        return parts["head"] + self._rewrite_statement(entry, parts["statement"]) + parts["tail"]

    def _rewrite_statement(self, entry: DumpSection, statement: bytes) -> bytes:
        if entry.kind == "MATERIALIZED VIEW DATA":
            self._refreshes.append(statement)
            return b"-- It is refreshed at the end."
        if statement.startswith(b"COMMENT ON EXTENSION "):
            return b"-- An extension brings its own comment."
        if statement.startswith(b"COMMENT ON SCHEMA "):
            return _build_do_block(_IF_ALLOWED % _quote_literal(statement))
        if statement.startswith(b"CREATE SCHEMA "):
            return statement.replace(b"SCHEMA ", b"SCHEMA IF NOT EXISTS ", 1)
        if found := _POLICY.fullmatch(statement):
            roles = split_path(found[2].decode(errors="surrogateescape"))
            if not {*roles}.isdisjoint(self._facts.owner_roles):
                names = ", ".join(map(quote_literal, roles)).encode(errors="surrogateescape")
                return _build_do_block(_CREATE_POLICY % (_quote_literal(found[1]), names, _quote_literal(found[3])))
        return statement

    def _rewrite_header(self, text: bytes) -> bytes:
        if SET_PATH.format("''").encode() not in text:
            return text
        text = text.replace(b"SET transaction_timeout = 0;\n", _build_do_block(_NO_TIMEOUT))
        ours = "SET lc_monetary = 'C';\nSET array_nulls = on;\n" + self._build_session_settings()
        ours += self._build_schema_guard()
        return text + self._encode(ours + _build_set_search_path(list_ddl_schemas(self._facts.path))) + b"--\n"

    def _build_schema_guard(self) -> str:
        facts = self._facts
        if not facts.user_paths:
            return ""
        block = render_sql(_build_schema_refusal(facts))
        return _build_do_block(block.encode()).decode()

    def _build_session_settings(self, without: Collection[str] = _OF_THE_SCRIPT) -> str:
        values = ",\n    ".join(
            render_sql(t"({name}, {text})")
            for name, text in self._facts.settings.items()
            if can_affect_results(name) and name not in without
        )
        return _build_do_block(_TRY_SETTINGS.format(values=values).encode()).decode()

    def _build_footer(self) -> bytes:
        facts = self._facts
        text = self._encode("SET row_security = on;\n" + _build_set_search_path([*facts.path]))
        if self._refreshes:
            # No rows or constants follow, so only our own statements need a setting.
            text += self._encode(self._build_session_settings(_OF_STATEMENTS))
            text += _build_do_block(_REFRESH % b", ".join(map(_quote_literal, self._refreshes)))
        blocks = [*self._list_path_resets(), self._build_stored_settings(facts.settings), _REPORT_SETTINGS]
        blocks += self._list_sql_checks()
        ours = b"".join(_build_do_block(each.encode()) for each in blocks).decode()
        return text + self._encode(_build_set_search_path([]) + ours)

    def _list_sql_checks(self) -> Iterator[str]:
        """Each fails where the role or the database would give other answers."""
        facts = self._facts
        if facts.role_readers:
            yield render_sql(_build_role_report(facts))
        if facts.forced:
            yield render_sql(_build_bypass_report(facts))
        yield render_sql(_build_locale_report(facts))
        if facts.views:
            hashes = {name: facts.view_hashes.get(name, "") for name in facts.views}
            yield build_view_check(hashes, facts.path)

    def _list_path_resets(self) -> Iterator[str]:
        """The functions keep their path only where the server's version makes them need it."""
        facts = self._facts
        if not facts.path_functions:
            return
        is_old = f"current_setting('server_version_num')::int < {FIXED_PATH_SINCE}0000"
        resets = (build_path_change(each, None).as_string() for each in facts.path_functions)
        when = is_old if facts.major < FIXED_PATH_SINCE else "true"
        yield f"\nBEGIN IF {when} THEN\n  {'; '.join(resets)};\nEND IF; END\n"

    def _build_stored_settings(self, settings: Mapping[str, str]) -> str:
        values = []
        for name, text in settings.items():
            value = _format_search_path(text, self._facts) if name == "search_path" else quote_literal(text)
            is_needed = can_affect_results(name) and not is_like_c_locale(name, text)
            values.append(render_sql(t"({name}, {value:raw}, {is_needed})"))
        return _STORE_SETTINGS.format(library_calls=LIBRARY_CALLS, values=",\n    ".join(values))

    def _encode(self, text: str) -> bytes:
        """Our statements are in UTF-8, and those of the dump in the database's encoding."""
        if not text.isascii() and self._facts.encoding != "UTF8":
            back = render_sql(t"SET client_encoding = {self._facts.encoding};\n")
            text = f"SET client_encoding = 'UTF8';\n{text}{back}"
        return text.encode()
