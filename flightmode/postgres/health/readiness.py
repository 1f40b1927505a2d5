"""Checks, once or twice a minute, that this server has what it needs to become the primary.

Over connections of its own, which it gives up again: some databases could not be dropped while
somebody is connected to them.
"""

import hashlib
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.errors import PostgresError
from flightmode.model.survey import Readiness
from flightmode.postgres.settings import PostgresConfig, fixed_names
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import fetch, local

_ASK_S: Final = 2.0
_SEARCHES_FOR_ALL: Final = 18
_AT_ONCE: Final = 20
"""How many databases are looked into at a time; of more, each has its turn."""
_MOST: Final = 40
"""Settings and libraries that are told by name: the record is written each second."""
_OF_THIS_MACHINE: Final = frozenset(
    (
        "data_directory",
        "external_pid_file",
        "log_directory",
        "log_filename",
        "primary_conninfo",
        "primary_slot_name",
        "restore_command",
        "synchronous_standby_names",
    )
)
"""Settings that may differ, besides those that are ours."""


@dataclass(frozen=True, slots=True)
class LibraryPath:
    """Where PostgreSQL looks for a library."""

    own: Path
    """$libdir."""
    path: str
    """dynamic_library_path."""
    data_dir: Path
    searches_for_all: bool = False
    """Also for what an extension has in $libdir: from PostgreSQL 18 on."""


class Readying:
    """Implements `port.SelfTest`."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._libraries: dict[str, tuple[str, ...]] = {}
        """By database, in the order in which they were looked into."""

    async def readiness(self, proxies: tuple[str, ...]) -> Readiness:
        """As `port.SelfTest` says."""
        async with local(self._config) as connection:
            ((answer,),) = await fetch(connection, queries.READINESS, within_s=_ASK_S)
            files = await fetch(connection, queries.IN_FILES, within_s=_ASK_S)
        place = LibraryPath(
            Path(answer["libdir"]),
            answer["library_path"],
            self._config.data_dir,
            self._config.pg_major >= _SEARCHES_FOR_ALL,
        )
        await self._look_into(answer["databases"])
        wanted = {"*": tuple(answer["preloaded"]), **self._libraries}
        return Readiness(
            missing_libraries=tuple(missing(wanted, place))[:_MOST],
            settings=digests(self._config, ((str(n), str(v)) for n, v in files)),
            connections=answer["connections"],
            connections_max=answer["connections_max"],
            clients=tuple(sorted(set(answer["clients"]) & set(proxies))),
        )

    async def _look_into(self, databases: list[str]) -> None:
        """Those whose turn it is: first the new ones, then the ones that were longest ago."""
        known = {name: libs for name, libs in self._libraries.items() if name in databases}
        new = [name for name in databases if name not in known]
        for name in [*new, *known][:_AT_ONCE]:
            try:
                async with local(self._config, database=name) as connection:
                    rows = await fetch(connection, queries.LIBRARIES, within_s=_ASK_S)
            except PostgresError:
                # It was dropped meanwhile, or lets nobody in: what was known of it stays.
                continue
            known.pop(name, None)
            known[name] = tuple(str(row[0]) for row in rows)
        self._libraries = known


def missing(wanted: Mapping[str, Iterable[str]], place: LibraryPath) -> list[str]:
    """`library (database)` of each that no file is found for, as PostgreSQL looks (dfmgr.c)."""
    lacking: dict[str, str] = {}
    for database, libraries in wanted.items():
        for library in libraries:
            if library not in lacking and not _is_there(library, place):
                lacking[library] = database
    return [f"{name.removeprefix('$libdir/')} ({where})" for name, where in lacking.items()]


def _is_there(library: str, place: LibraryPath) -> bool:
    def expanded(path: str) -> Path:
        return place.data_dir / path.replace("$libdir", str(place.own), 1)

    name = library
    if place.searches_for_all:
        name = library.removeprefix("$libdir/")
    if "/" in name:
        found = [expanded(name)]
    else:
        found = [expanded(each) / name for each in place.path.split(":") if each]
    return any(each.exists() or each.with_name(f"{each.name}.so").exists() for each in found)


def digests(config: PostgresConfig, files: Iterable[tuple[str, str]]) -> tuple[str, ...]:
    """`name=digest` of the settings that are to be the same on every node, sorted.

    Two bytes of a hash tell a difference, and nothing of a value, which may hold a password.
    """
    ours = fixed_names(config) | _OF_THIS_MACHINE
    told = sorted((name.lower(), value) for name, value in files if name.lower() not in ours)
    more = told[_MOST:]
    short = [f"{name}={_digest(value)}" for name, value in told[:_MOST]]
    return (*short, f"others={_digest(repr(more))}") if more else tuple(short)


_SIZE: Final = re.compile(r"(\d+)\s*(kB|MB|GB|TB)")
_KB: Final = {"kB": 1, "MB": 1 << 10, "GB": 1 << 20, "TB": 1 << 30}


def _digest(value: str) -> str:
    size = _SIZE.fullmatch(value)
    if size is not None:
        value = f"{int(size[1]) * _KB[size[2]]}kB"
    return hashlib.blake2s(value.encode(), digest_size=2).hexdigest()
