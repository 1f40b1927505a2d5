"""Runs pg_dump and pg_restore for an import.  Passwords go through the environment."""

import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode import process
from flightmode.errors import ImportFailed
from flightmode.parts.imports.postgres.dump_splitter import hash_entries
from flightmode.parts.imports.postgres.fact_types import SourceFacts
from flightmode.parts.imports.postgres.lift_restore_sessions import LIFT_OWN_LIMIT
from flightmode.parts.imports.postgres.search_path_dependents import LoadOrder
from flightmode.parts.imports.postgres.search_path_parsing import join_path, list_ddl_schemas
from flightmode.parts.imports.postgres.source_address_and_provider import ImportSource

_SHOWN: Final = 1500
_SKIPPED: Final = re.compile(
    r"\d+; \d+ \d+ (COMMENT \S+ )?"
    r"(EXTENSION|EVENT TRIGGER|FOREIGN DATA WRAPPER|SERVER|USER MAPPING"
    r"|MATERIALIZED VIEW DATA) "
)
"""What only a superuser can create.  The extensions exist before the restore begins.

pg_restore would compute materialized views without the source's time zone and `search_path`.
"""
_ROW_SECURITY: Final = re.compile(r"\d+; \d+ \d+ ROW SECURITY ")
"""Enabled last.  Where it is forced on the owner, that one could not check a foreign key."""
_SCHEMA: Final = re.compile(r"\d+; \d+ \d+ SCHEMA - (.*) \S*$")
_TABLE: Final = re.compile(r"\d+; 1259 \d+ TABLE (.*) \S*$")
_ROWS: Final = re.compile(r"\d+; \d+ \d+ TABLE DATA (.*) \S*$")
_FUNCTION: Final = re.compile(r"\d+; \d+ \d+ FUNCTION ")
_RUNS_NOTHING: Final = re.compile(r"\d+; \d+ \d+ (FUNCTION|PROCEDURE|COMMENT) ")
SET_PATH: Final = "SELECT pg_catalog.set_config('search_path', {}, false);\n"
"""The statement with which every dump begins.  pg_dump fills in an empty text."""
_UNWANTED: Final = ("--no-acl", "--no-publications", "--no-subscriptions", "--no-security-labels")


@dataclass(frozen=True, slots=True)
class RestoreStages:
    """The lines of a dump's list, for one run of pg_restore after the other."""

    schema: Sequence[Sequence[str]]
    """A part ends after functions, which need a `search_path` before a table can use them."""
    rows: Sequence[Sequence[str]]
    """Most rows, those of the late tables, and the indexes.  A function can read any table."""
    row_security: Sequence[str]


def _quote_dump_pattern(*names: str) -> str:
    """Quote a name, so that pg_dump does not read it as a pattern."""
    return ".".join('"' + name.replace('"', '""') + '"' for name in names)


def dump_arguments(source: ImportSource, theirs: SourceFacts, snapshot: str, jobs: int) -> list[str]:
    """Return the arguments of pg_dump, except for where it writes."""
    unwanted = (table for each in theirs.excluded_extensions for table in each.tables)
    return [
        *("--format=directory", "--compress=1", "--no-sync", "--no-password", f"--jobs={jobs}"),
        *(*_UNWANTED, f"--encoding={theirs.encoding}"),
        *("--lock-wait-timeout=60s", f"--snapshot={snapshot}", f"--dbname={source.conninfo_without_password}"),
        *(f"--exclude-schema={_quote_dump_pattern(each)}" for each in theirs.excluded_schemas),
        *(f"--exclude-table={_quote_dump_pattern(*each)}" for each in (*unwanted, *theirs.foreign_tables)),
    ]


def filter_restore_list(listing: str, existing_schemas: Collection[str]) -> Iterator[str]:
    """Yield the lines of `pg_restore --list` that the database's owner restores."""
    for line in listing.split("\n"):
        schema = _SCHEMA.match(line)
        if not _SKIPPED.match(line) and not (schema and schema[1] in existing_schemas):
            yield line


def _is_entry_for_tables(kind: re.Pattern[str], line: str, tables: Collection[str]) -> bool:
    """The list has a space between schema and name."""
    found = kind.match(line)
    return bool(found and found[1].replace(".", " ") in {each.replace(".", " ") for each in tables})


def _move_early_tables(lines: list[str], order: LoadOrder) -> list[str]:
    late = (at for at, each in enumerate(lines) if _is_entry_for_tables(_TABLE, each, order.late))
    at = next(late, len(lines))
    return lines[:at] + sorted(lines[at:], key=lambda one: not _is_entry_for_tables(_TABLE, one, order.early))


def plan_stages(lines: Sequence[str], before_rows: Collection[str], order: LoadOrder) -> RestoreStages:
    """Divide the wanted lines.  `before_rows` are those of the section `pre-data`."""
    entries = [each for each in lines if each[:1].isdigit()]
    parts, has_functions = [list[str]()], False
    for line in _move_early_tables([each for each in entries if each in before_rows], order):
        if has_functions and not _RUNS_NOTHING.match(line):
            parts.append([])
            has_functions = False
        parts[-1].append(line)
        has_functions = has_functions or bool(_FUNCTION.match(line))
    first, second, indexes, last = list[str](), list[str](), list[str](), list[str]()
    for line in (each for each in entries if each not in before_rows):
        if _ROWS.match(line):
            (second if _is_entry_for_tables(_ROWS, line, order.late) else first).append(line)
        else:
            (last if _ROW_SECURITY.match(line) else indexes).append(line)
    return RestoreStages(parts, [first, second, indexes], last)


def replace_toc_search_path(contents: bytes, statement: bytes) -> bytes:
    """Return a dump's toc.dat with another first statement.  pg_restore has no option for it."""

    def pack(text: bytes) -> bytes:
        return b"\0" + len(text).to_bytes(4, "little") + text

    empty = pack(SET_PATH.format("''").encode())
    if empty not in contents:
        raise ImportFailed("this version of pg_dump writes a format that the import does not know")
    return contents.replace(empty, pack(statement), 1)


async def hash_schema(
    bin_dir: Path, source: ImportSource, excluded: Sequence[str], snapshot: str | None = None
) -> dict[str, str]:
    """Dump the source's whole schema, and hash each object.  Raises ImportFailed."""
    argv = [
        *(str(bin_dir / "pg_dump"), "--schema-only", "--no-tablespaces", *_UNWANTED),
        *("--no-password", "--lock-wait-timeout=60s", f"--dbname={source.conninfo_without_password}"),
        # This converts nothing, whatever `client_encoding` the source has stored.
        "--encoding=SQL_ASCII",
        *(f"--exclude-schema={_quote_dump_pattern(each)}" for each in excluded),
        *([f"--snapshot={snapshot}"] if snapshot else []),
    ]
    pieces = list[bytes]()
    ended = await process.stream_program(argv, _build_environment(source.password), pieces.append)
    _check_success("pg_dump", ended)
    return hash_entries(b"".join(pieces))


def _build_environment(password: str) -> dict[str, str]:
    return {"LC_ALL": "C", "PGPASSWORD": password}


def _check_success(program: str, ended: process.ProgramResult) -> None:
    if ended.status != 0:
        raise ImportFailed(f"{program} failed: {ended.complaint.strip()[:_SHOWN]}")


class ImportDumpArchive:
    """A dump in a directory of the primary.  Its methods raise ImportFailed."""

    def __init__(self, bin_dir: Path, directory: Path) -> None:
        self._bin_dir, self._directory = bin_dir, directory

    async def dump(self, source: ImportSource, theirs: SourceFacts, snapshot: str, jobs: int) -> None:
        """Dump the source as the snapshot shows it."""
        self._directory.mkdir(mode=0o700)
        arguments = dump_arguments(source, theirs, snapshot, jobs)
        await self._run_pg_tool("pg_dump", [*arguments, f"--file={self._directory}"], source.password)

    def prepare_sessions(self, schemas: Sequence[str]) -> None:
        """Let each session of the restore lift its limit on memory, and find operators in these schemas."""
        path = join_path(list_ddl_schemas(schemas)) if schemas else ""
        contents = self._directory / "toc.dat"
        # The statement must be readable in any encoding of the dump.
        text = f"pg_catalog.convert_from(pg_catalog.decode('{path.encode().hex()}', 'hex'), 'UTF8')"
        statement = (SET_PATH.format(text) + LIFT_OWN_LIMIT).encode()
        contents.write_bytes(replace_toc_search_path(contents.read_bytes(), statement))

    async def list_stages(self, schemas: Collection[str], order: LoadOrder) -> RestoreStages:
        """Say what to restore, and in which order.  `schemas` exist already."""
        arguments = ["--list", str(self._directory)]
        every = await self._run_pg_tool("pg_restore", arguments, "")
        first = await self._run_pg_tool("pg_restore", ["--section=pre-data", *arguments], "")
        return plan_stages(list(filter_restore_list(every, schemas)), set(first.split("\n")), order)

    async def restore(self, conninfo: str, password: str, owner: str, lines: Sequence[str], jobs: int) -> None:
        """Restore these entries as `owner`, and stop at the first error."""
        if not lines:
            return
        chosen = self._directory / "wanted.list"
        chosen.write_text("\n".join(lines), encoding="utf-8")
        arguments = [
            *("--exit-on-error", "--no-owner", "--no-acl", "--no-tablespaces", "--no-password"),
            *(f"--jobs={jobs}", f"--role={owner}", f"--use-list={chosen}", f"--dbname={conninfo}"),
        ]
        await self._run_pg_tool("pg_restore", [*arguments, str(self._directory)], password)

    def size_bytes(self) -> int:
        """Return how much has been written."""
        return sum(each.stat().st_size for each in self._directory.glob("*"))

    async def _run_pg_tool(self, program: str, arguments: list[str], password: str) -> str:
        argv = [str(self._bin_dir / program), *arguments]
        ended = await process.run_program(argv, _build_environment(password))
        _check_success(program, ended)
        return ended.output
