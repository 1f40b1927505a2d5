"""Lists the definitions in a database, so that two moments can be compared."""

import asyncio
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.parts.undo.repair.connect import UndoDatabase

_HEADER: Final = re.compile(r"\n--\n-- Name: (.*); Type: (.*); Schema: (.*); Owner: .*\n--\n")
_BETWEEN: Final = re.compile(
    r"^(SET default_table\w+ = .*|\\unrestrict .*|--|-- PostgreSQL database dump complete|)\n", re.MULTILINE
)
"""The lines of a dump that belong to no object."""


@dataclass(frozen=True, slots=True)
class SchemaDefinition:
    """One entry of pg_dump."""

    kind: str
    schema: str
    """`-` for an object that is in no schema."""
    name: str
    sql: str

    @property
    def label(self) -> str:
        return f"{self.kind.lower()} {'' if self.schema == '-' else f'{self.schema}.'}{self.name}"


def parse_schema_dump(dump: str) -> list[SchemaDefinition]:
    """Split the output of `pg_dump --schema-only`."""
    pieces = _HEADER.split(dump)[1:]
    return [
        SchemaDefinition(kind, schema, name, _BETWEEN.sub("", sql).strip())
        for name, kind, schema, sql in zip(*(pieces[at::4] for at in range(4)), strict=True)
    ]


async def dump_definitions(database: UndoDatabase, room: Path) -> list[SchemaDefinition]:
    path = room / "schema.sql"
    await database.run_pg_tool("pg_dump", "--schema-only", "--no-sync", f"--file={path}")
    raw = await asyncio.to_thread(path.read_bytes)
    return parse_schema_dump(raw.decode(await database.read_encoding(), errors="replace"))
