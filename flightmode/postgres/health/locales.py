"""Finds locales that databases need, and that this machine lacks or has in another version.

Each machine generates its own locales (locale-gen).  A standby replays CREATE DATABASE without
opening the database, so clients would only see the error after a failover.

Source: newlocale(3); PostgreSQL's `CheckMyDatabase` of postinit.c; its manual,
24.2.2.2 "Collation Versions".
"""

import ctypes
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import Final

from flightmode.model.text.plural import join_first_names

_ALL: Final = 0x1FBF
"""LC_ALL_MASK of glibc."""
_NAMED: Final = 3
_GENERATED: Final = Path("/usr/lib/locale")


def describe_missing_locales(databases: Iterable[tuple[str, str, str]]) -> tuple[str, ...]:
    """Return a message for each missing locale, from rows of (database, collation, ctype)."""
    lacking: dict[str, list[str]] = {}
    for name, *both in databases:
        for wanted in dict.fromkeys(both):
            if not _locale_exists(wanted):
                lacking.setdefault(wanted, []).append(name)
    return tuple(
        f"{_format_database_names(names)} cannot be opened here: this machine has no locale {wanted}"
        for wanted, names in lacking.items()
    )


def describe_changed_collations(databases: Iterable[tuple[str, str, str]]) -> tuple[str, ...]:
    """Return a message for each collation mismatch, from rows of (database, its version, ours).

    Indexes are replicated as they are, so under other sort rules they miss rows.  The advice says
    CONCURRENTLY so that writes don't wait.  That skips the system catalogs, which use the collation
    "C" and are the same everywhere.
    """
    sorted_by: dict[tuple[str, str], list[str]] = {}
    for name, theirs, ours in databases:
        sorted_by.setdefault((theirs, ours), []).append(name)
    return tuple(
        f"{_format_database_names(names)} may not find all rows here: the indexes use collation version {theirs}, "
        f"but this machine has {ours}. Run the same OS release on all database nodes. After a "
        "failover to this node, run REINDEX DATABASE CONCURRENTLY and "
        "ALTER DATABASE … REFRESH COLLATION VERSION"
        for (theirs, ours), names in sorted_by.items()
    )


def _format_database_names(databases: list[str]) -> str:
    """Name only a few databases: there may be thousands, and the text goes to etcd every second."""
    return f"the database{'s' if len(databases) > 1 else ''} {join_first_names(databases, _NAMED)}"


def _locale_exists(locale: str) -> bool:
    """Whether the locale exists.  glibc remembers a miss, so look for its directory too."""
    return locale in _found or _try_load_locale(locale) or (_GENERATED / locale / "LC_CTYPE").is_file()


_found = {"C", "POSIX"}


@cache
def _load_libc() -> ctypes.CDLL:
    libc = ctypes.CDLL(None, use_errno=True)
    libc.newlocale.argtypes = (ctypes.c_int, ctypes.c_char_p, ctypes.c_void_p)
    libc.newlocale.restype = ctypes.c_void_p
    libc.freelocale.argtypes = (ctypes.c_void_p,)
    return libc


def _try_load_locale(locale: str) -> bool:
    made = _load_libc().newlocale(_ALL, locale.encode(), None)
    if not made:
        return False
    _load_libc().freelocale(made)
    _found.add(locale)
    return True
