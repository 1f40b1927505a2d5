"""Checks, once or twice a minute, that this server has what it needs to become the primary.

It closes its connections after each check, because an open one prevents DROP DATABASE.
"""

import hashlib
import os
import re
import shutil
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from flightmode.errors import DiskSilent, PostgresError
from flightmode.model.cluster.failover_readiness_results import CHOSEN_PER_MACHINE, InaccessibleFiles, NodeReadiness
from flightmode.model.postgres.old_data import has_room_for_copy
from flightmode.model.postgres_tuning import BUFFERS, FITTED
from flightmode.path_exists import path_exists
from flightmode.postgres.datadir.replaced_dirs import describe_replaced_dirs
from flightmode.postgres.health import collation_dependent_indexes, reindex_advisories
from flightmode.postgres.health.file_access import FileAccessScanner
from flightmode.postgres.memory_settings import settings_for_memory
from flightmode.postgres.proxy_library.installation import LIBRARY_NAME
from flightmode.postgres.settings import LOG_LINE_PREFIX, PostgresConfig, managed_setting_names
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.postgres.system.nonblocking_reads import NonblockingReader

_ASK_S: Final = 2.0
_SEARCHES_FOR_ALL: Final = 18
_AT_ONCE: Final = 20
"""How many databases one check inspects.  If there are more, they take turns."""
_MOST: Final = 40
"""How many settings and libraries are reported by name.  The record is written every second."""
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
"""Settings that may differ between nodes, in addition to those that Flightmode manages."""


@dataclass(frozen=True, slots=True)
class LibraryPath:
    """Where PostgreSQL looks for a library."""

    own: Path
    """$libdir."""
    path: str
    """dynamic_library_path."""
    data_dir: Path
    searches_for_all: bool = False
    """Whether the path is also searched for names that start with $libdir (PostgreSQL 18 and
    later)."""


class ReadinessChecker:
    """Implements `port.SelfTest`."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._disk = NonblockingReader()
        self._file_access = FileAccessScanner(config)
        self._libraries: dict[str, tuple[str, ...]] = {}
        """The libraries of each database, least recently inspected first."""
        self._sorted_otherwise: dict[str, list[str]] = {}
        self._fold_case: dict[str, list[str]] = {}
        """Both have names of indexes, by database.  See `collation_dependent_indexes.py`."""
        self._newer_extensions: dict[str, list[str]] = {}
        self._outdated_indexes: dict[str, list[str]] = {}

    async def readiness(self, proxies: tuple[str, ...]) -> NodeReadiness:
        """See `port.SelfTest`."""
        async with local_connection(self._config) as connection:
            ((answer,),) = await fetch_rows(connection, queries.READINESS, within_s=_ASK_S)
            files = await fetch_rows(connection, queries.IN_FILES, within_s=_ASK_S)
        place = LibraryPath(
            Path(answer["libdir"]),
            answer["library_path"],
            self._config.data_dir,
            self._config.pg_major >= _SEARCHES_FOR_ALL,
        )
        await self._inspect_databases(answer["databases"])
        wanted = {"*": tuple(answer["preloaded"]), **self._libraries}
        return NodeReadiness(
            missing_libraries=tuple(find_missing_libraries(wanted, place))[:_MOST],
            settings=setting_digests(self._config, ((str(n), str(v)) for n, v, _ in files)),
            altered=tuple(sorted(str(n).lower() for n, _, altered in files if altered))[:_MOST],
            connections=answer["connections"],
            connections_max=answer["connections_max"],
            clients=tuple(sorted(set(answer["clients"]) & set(proxies))),
            libc=os.confstr("CS_GNU_LIBC_VERSION") or "",
            sorted_otherwise=collation_dependent_indexes.format_index_names(self._sorted_otherwise),
            fold_case=collation_dependent_indexes.format_index_names(self._fold_case),
            newer_extensions=collation_dependent_indexes.format_index_names(self._newer_extensions),
            outdated_indexes=collation_dependent_indexes.format_index_names(self._outdated_indexes),
            has_server_library=_library_exists(str(place.own / "plugins" / LIBRARY_NAME), place),
            has_room_for_copy=await self._check_copy_room(),
            old_data=await self._disk.read("its old data", partial(describe_replaced_dirs, self._config.data_dir)),
            inaccessible_files=await self._find_inaccessible_files(),
        )

    async def _find_inaccessible_files(self) -> InaccessibleFiles | None:
        # On a slow disk the scan ends late, and the next check reports its result.
        with suppress(DiskSilent):
            await self._disk.read("the owners of its files", self._file_access.scan)
        return self._file_access.result

    async def _check_copy_room(self) -> bool | None:
        disk = await self._disk.read("its room", partial(shutil.disk_usage, self._config.data_dir))
        # The size query stats every file, so it runs only where it matters.
        if has_room_for_copy(disk.used, disk.free, disk.total):
            return True
        try:
            async with local_connection(self._config) as connection:
                ((data_bytes,),) = await fetch_rows(connection, queries.SIZE, within_s=_ASK_S)
        except PostgresError:
            return None
        return has_room_for_copy(data_bytes, disk.free, disk.total)

    async def _inspect_databases(self, databases: list[str]) -> None:
        """Read the libraries, indexes and extensions of some databases:
        new ones first, then the least recently inspected."""
        known = {name: libs for name, libs in self._libraries.items() if name in databases}
        new = [name for name in databases if name not in known]
        lists = {
            collation_dependent_indexes.SORTED_OTHERWISE: self._sorted_otherwise,
            collation_dependent_indexes.FOLD_CASE: self._fold_case,
            queries.NEWER_EXTENSIONS: self._newer_extensions,
            reindex_advisories.OUTDATED: self._outdated_indexes,
        }
        for name in [*new, *known][:_AT_ONCE]:
            try:
                async with local_connection(self._config, database=name) as connection:
                    rows = await fetch_rows(connection, queries.LIBRARIES, within_s=_ASK_S)
                    known.pop(name, None)
                    known[name] = tuple(str(row[0]) for row in rows)
                    for query, names in lists.items():
                        rows = await fetch_rows(connection, query, within_s=_ASK_S)
                        names[name] = [str(row[0]) for row in rows]
            except PostgresError:
                # The database was dropped or refuses logins.  Keep what is known about it.
                continue
        self._libraries = known
        for names in lists.values():
            for name in names.keys() - known.keys():
                del names[name]


def find_missing_libraries(wanted: Mapping[str, Iterable[str]], place: LibraryPath) -> list[str]:
    """Return `library (database)` for each library that PostgreSQL would not find (dfmgr.c)."""
    lacking: dict[str, str] = {}
    for database, libraries in wanted.items():
        for library in libraries:
            if library not in lacking and not _library_exists(library, place):
                lacking[library] = database
    return [f"{name.removeprefix('$libdir/')} ({where})" for name, where in lacking.items()]


def _library_exists(library: str, place: LibraryPath) -> bool:
    def expanded(path: str) -> Path:
        return place.data_dir / path.replace("$libdir", str(place.own), 1)

    name = library
    if place.searches_for_all:
        name = library.removeprefix("$libdir/")
    found = [expanded(name)] if "/" in name else [expanded(each) / name for each in place.path.split(":") if each]
    return any(path_exists(each) or path_exists(each.with_name(f"{each.name}.so")) for each in found)


def setting_digests(config: PostgresConfig, files: Iterable[tuple[str, str]]) -> tuple[str, ...]:
    """Return a sorted `name=digest` for each setting that should be equal on all nodes.

    A two-byte hash shows a difference without revealing the value, which may contain a password.
    """
    ours = managed_setting_names(config) | _OF_THIS_MACHINE
    if (BUFFERS, FITTED) in config.parameters:
        ours |= {BUFFERS}
    told = sorted((name.lower(), value) for name, value in files if name.lower() not in ours)
    # Our own defaults are left out, because they can differ between releases.
    defaults = {"log_line_prefix": LOG_LINE_PREFIX, **settings_for_memory(config.memory_mb)}
    told = [each for each in told if each not in defaults.items()]
    # A setting that may differ keeps its name, or it would make all the others seem to differ.
    fitted = [each for each in told if each[0] in CHOSEN_PER_MACHINE]
    told = [each for each in told if each not in fitted]
    more = told[_MOST:]
    short = [f"{name}={_hash_setting_value(value)}" for name, value in sorted(told[:_MOST] + fitted)]
    return (*short, f"others={_hash_setting_value(repr(more))}") if more else tuple(short)


_SIZE: Final = re.compile(r"(\d+)\s*(kB|MB|GB|TB)")
_KB: Final = {"kB": 1, "MB": 1 << 10, "GB": 1 << 20, "TB": 1 << 30}


def _hash_setting_value(value: str) -> str:
    size = _SIZE.fullmatch(value)
    if size is not None:
        value = f"{int(size[1]) * _KB[size[2]]}kB"
    return hashlib.blake2s(value.encode(), digest_size=2).hexdigest()
