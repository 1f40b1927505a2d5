"""Reads the objects of a restored database, with their SQL and their dependencies.

pg_dump writes all SQL, so it is right for each version of PostgreSQL.  The catalogs add what its
table of contents lacks: which object is a part of which, and what exists today.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from flightmode.errors import PostgresError
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.non_utf8_names import build_dbname_argument
from flightmode.postgres.sql.row_transfer_session import DataSession
from flightmode.postgres.system.run_program import run_as_postgres

Address = tuple[int, int]
"""The OID of a catalog, and that of an object in it."""

RELATIONS: Final = 1259
SCHEMAS: Final = 2615
"""The OIDs of pg_class and pg_namespace."""

_LISTED: Final = re.compile(r"^(\d+); (\d+) (\d+) ", re.MULTILINE)
_HEADER: Final = re.compile(
    r"^--\n-- TOC entry (\d+) \(class (\d+) OID (\d+)\)\n(?:-- Dependencies:([ \d]*)\n)?"
    r"-- Name: (.*); Type: ([A-Z ]+); Schema: .*\n(?:-- Data Pos: .*\n)?--\n",
    re.MULTILINE,
)
_FOOTER: Final = re.compile(r"^-- Completed on .*\n\n--\n-- PostgreSQL database dump", re.MULTILINE)
_STORAGE: Final = re.compile(r"\nSET (default_tablespace|default_table_access_method) = (.*);\s*\Z")
_USUAL: Final = {"default_tablespace": "''", "default_table_access_method": "heap"}
_STORED: Final = ("TABLE", "INDEX", "CONSTRAINT", "MATERIALIZED VIEW")
_PUBLIC: Final = """CREATE SCHEMA public AUTHORIZATION pg_database_owner;
GRANT USAGE ON SCHEMA public TO PUBLIC;
COMMENT ON SCHEMA public IS 'standard public schema';"""
"""pg_dump never creates this schema.  It writes only the differences from this state."""

_NAMES: Final = """
SELECT tableoid, oid, o.type, o.identity, coalesce(o.schema, (
  SELECT extnamespace::regnamespace::text FROM pg_extension
  WHERE (tableoid, oid) = (c.tableoid, c.oid)))
FROM {} AS c, pg_identify_object(tableoid, oid, 0) AS o WHERE oid >= 16384 OR tableoid = 2615
"""
_HOSTS: Final = """
SELECT classid, objid, refclassid, refobjid FROM pg_depend
WHERE deptype IN ('a', 'i') AND objid >= 16384 AND (classid, objid) <> (refclassid, refobjid)
  AND refclassid IN ('pg_class'::regclass, 'pg_namespace'::regclass, 'pg_type'::regclass)
  AND classid NOT IN ('pg_type'::regclass, 'pg_proc'::regclass)
  AND NOT EXISTS (
    SELECT FROM pg_class WHERE (tableoid, oid) = (classid, objid)
      AND relkind NOT IN ('i', 'I') AND (relkind, deptype) <> ('S', 'i'))
"""
"""Partitions and the sequences of `serial` columns are left out: they can exist on their own."""
_AS_OWNER: Final = """
SELECT tableoid, oid FROM pg_proc WHERE prosecdef
UNION ALL SELECT tableoid, oid FROM pg_class WHERE relkind IN ('v', 'm', 'f')
"""
_FILLED: Final = "SELECT tableoid, oid FROM pg_class WHERE relkind = 'm' AND relispopulated"
_CALLS_USER_CODE: Final = """
SELECT classid, objid FROM pg_depend
WHERE refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass) AND refobjid >= 16384
UNION SELECT 'pg_constraint'::regclass, c.oid FROM pg_constraint AS c JOIN pg_depend
  ON (classid, objid, refclassid) = ('pg_class'::regclass, conindid, 'pg_proc'::regclass)
WHERE contype = 'x' AND refobjid >= 16384
"""


@dataclass(frozen=True, slots=True)
class DumpEntry:
    """One entry of pg_dump's table of contents."""

    number: int
    kind: str
    """pg_dump's word for it, such as `VIEW` or `FK CONSTRAINT`."""
    name: str
    sql: str
    needs: tuple[int, ...] = ()
    address: Address = (0, 0)
    """The catalog is 0 for what is no object of its own, such as grants and comments."""
    owning: str = ""
    """The statement that sets its owner."""
    type: str = ""
    """PostgreSQL's word for it, such as `materialized view`."""
    schema: str | None = None
    """The quoted name of its schema."""
    host: int | None = None
    """The entry that this is a part of, such as the table of an index."""
    exists: bool = False
    """Whether the cluster has an object of this name today."""
    acts_as_owner: bool = False
    """Whether its users get the rights of its owner, as with a view."""
    is_filled: bool = False
    """Whether it is a materialized view that had rows."""
    calls_user_code: bool = False
    """Whether its definition names a function or an operator that is not built in."""


async def read_contents(restored: PostgresConfig, room: Path, old: DataSession, today: DataSession) -> list[DumpEntry]:
    """Return all objects of the database as it was, in an order in which they can be created."""
    archive, script = room / "schema.dump", room / "schema.sql"
    dump = (build_dbname_argument(restored, old.database, as_ours=True), "-Fc", "--schema-only", "--no-sync")
    encoding = f"--encoding={await old.query_value('SHOW server_encoding')}"
    pg_dump, pg_restore = (str(restored.bin_dir / each) for each in ("pg_dump", "pg_restore"))
    await run_as_postgres(restored, (pg_dump, *dump, "--no-subscriptions", encoding, f"--file={archive}"))
    listing = await run_as_postgres(restored, (pg_restore, "--list", str(archive)))
    scripts = list[str]()
    for how in ((), ("--no-owner",)):
        await run_as_postgres(restored, (pg_restore, "--verbose", *how, f"--file={script}", str(archive)))
        scripts.append(script.read_bytes().decode(old.encoding, "surrogateescape"))
    public = await old.query_value("SELECT to_regnamespace('public')::oid")
    entries = _add_public_schema(parse_dump_entries(listing, *scripts), public)
    return _join_split_views(await _add_catalog_details(entries, old, today))


def parse_dump_entries(listing: str, script: str, without_owners: str) -> list[DumpEntry]:
    """Split the output of `pg_restore --verbose` into its entries.  Raises PostgresError."""
    entries = list[DumpEntry]()
    both = zip(_split_dump_script(listing, without_owners), _split_dump_script(listing, script), strict=True)
    for (entry, storage), (owned, _) in both:
        sql, owning = entry.sql, owned.sql.removeprefix(entry.sql).strip()
        for key, value in storage.items() if entry.kind in _STORED else ():
            if value != _USUAL[key]:
                sql = f"SET {key} = {value};\n{sql}\nSET {key} = {_USUAL[key]};"
        entries.append(replace(entry, sql=sql, owning=owning))
    return entries


def _split_dump_script(listing: str, script: str) -> Iterator[tuple[DumpEntry, dict[str, str]]]:
    """Yield each entry with the tablespace and the access method that are set for it."""
    # The body of a function may contain a header that somebody has pasted from another dump.
    listed = set(_LISTED.findall(listing))
    headers = [each for each in _HEADER.finditer(script) if each.groups()[:3] in listed]
    footers = list(_FOOTER.finditer(script))
    if len(headers) != len(listed) or not footers:
        text = f"can't read the output of pg_restore: found {len(headers)} of {len(listed)} objects"
        raise PostgresError(text, hint="flightmode restore --help")
    storage = dict(_USUAL)
    if headers:
        _extract_storage_settings(script[: headers[0].start()], storage)
    for header, following in zip(headers, [*headers[1:], footers[-1]], strict=False):
        number, catalog, oid, needs, name, kind = header.groups("")
        before = dict(storage)
        sql = _extract_storage_settings(script[header.end() : following.start()], storage)
        numbers = tuple(dict.fromkeys(map(int, needs.split())))
        yield DumpEntry(int(number), kind, name, sql, numbers, (int(catalog), int(oid))), before


def _extract_storage_settings(text: str, storage: dict[str, str]) -> str:
    """Move the settings at the end of `text` into `storage`.  They are for the next entries."""
    while found := _STORAGE.search(text):
        storage[found[1]] = found[2]
        text = text[: found.start()]
    return text.strip()


def _add_public_schema(entries: list[DumpEntry], oid: int | None) -> list[DumpEntry]:
    """Add the schema `public`, which people drop to empty a database."""
    if oid is None:
        return entries
    dumped = (each for each in entries if each.address == (SCHEMAS, oid))
    public = next(dumped, DumpEntry(0, "SCHEMA", "public", "", address=(SCHEMAS, oid)))
    return [
        replace(public, sql=_PUBLIC),
        *(
            replace(each, needs=(public.number,)) if _is_about_public_schema(each) else each
            for each in entries
            if each is not public
        ),
    ]


def _is_about_public_schema(entry: DumpEntry) -> bool:
    return entry.kind in ("ACL", "COMMENT") and entry.name == "SCHEMA public"


async def _add_catalog_details(entries: list[DumpEntry], old: DataSession, today: DataSession) -> list[DumpEntry]:
    """Add what the catalogs of both servers know."""
    names, existing = dict[Address, list[str]](), set[tuple[int, str]]()
    for catalog in {each.address[0] for each in entries} - {0}:
        query = _NAMES.format(await old.query_value(f"SELECT {catalog}::regclass::text"))
        names |= {(catalog, oid): rest for _, oid, *rest in await old.query(query)}
        existing |= {(catalog, row[3]) for row in await today.query(query)}
    numbers = {each.address: each.number for each in entries if each.address[0]}
    schemas = {names[each][1]: number for each, number in numbers.items() if each[0] == SCHEMAS}
    hosts = {row[:2]: numbers[row[2:]] for row in await old.query(_HOSTS) if row[2:] in numbers}
    as_owner, filled = set(await old.query(_AS_OWNER)), set(await old.query(_FILLED))
    calling = set(await old.query(_CALLS_USER_CODE))
    described, known = list[DumpEntry](), {each.number for each in entries}
    for each in entries:
        if each.address not in names:
            is_part = each.needs and each.needs[0] in known and not each.kind.endswith(" ATTACH")
            described.append(replace(each, host=each.needs[0] if is_part else None))
            continue
        kind, name, schema = names[each.address]
        home = (schemas[schema],) if schema in schemas else ()
        described.append(
            replace(
                each,
                name=name,
                type=kind,
                schema=schema,
                needs=tuple(dict.fromkeys((*each.needs, *home))),
                host=hosts.get(each.address),
                exists=(each.address[0], name) in existing,
                acts_as_owner=each.address in as_owner,
                is_filled=each.address in filled,
                calls_user_code=each.address in calling,
            )
        )
    return described


def _join_split_views(entries: list[DumpEntry]) -> list[DumpEntry]:
    """Join each view that pg_dump has split into a placeholder and its query.

    If only the query failed, the placeholder would stay and return a row of NULLs.
    """
    queries = {each.host: each for each in entries if _is_query_of_view(each)}
    return [_join_view_with_query(each, queries) for each in entries if not _is_query_of_view(each)]


def _is_query_of_view(entry: DumpEntry) -> bool:
    return entry.kind == "RULE" and entry.name.startswith('"_RETURN" on ')


def _join_view_with_query(view: DumpEntry, queries: Mapping[int | None, DumpEntry]) -> DumpEntry:
    if (query := queries.get(view.number)) is None:
        return view
    needs = tuple(each for each in dict.fromkeys(view.needs + query.needs) if each != view.number)
    return replace(view, sql=query.sql.replace("CREATE OR REPLACE", "CREATE", 1), needs=needs)
