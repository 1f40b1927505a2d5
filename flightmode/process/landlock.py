"""Keeps a child process out of some directories, with the kernel's Landlock.

A process can't give up a group.  So without this, a restored server that the steward starts could
read the node's secrets.  Source: landlock(7).
"""

import ctypes
import os
import struct
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_OPEN_FILES: Final = 1 << 1 | 1 << 2
_MOVE_FILES: Final = 1 << 13
LEAST_VERSION: Final = 2
"""Version 1 refuses every move of a file to another directory."""
_NO_NEW_PRIVILEGES: Final = 38

_libc = ctypes.CDLL(None, use_errno=True)


def _syscall(number: int, *arguments: int | bytes) -> int:
    words = (each if isinstance(each, bytes) else ctypes.c_long(each) for each in arguments)
    result: int = _libc.syscall(ctypes.c_long(number), *words)
    if result < 0:
        raise OSError(ctypes.get_errno(), f"Landlock: {os.strerror(ctypes.get_errno())}")
    return result


def has_landlock() -> bool:
    """Whether this kernel offers it.  That of a container may not."""
    try:
        return _syscall(CREATE_RULESET, 0, 0, 1) >= LEAST_VERSION
    except OSError:
        return False


@contextmanager
def prepare_confinement(closed: Collection[str], opened: Collection[Path] = ()) -> Iterator[Callable[[], None]]:
    """Yield a function after which the calling thread and its children open no file in `closed`.

    The files in `opened` are exempt.  Raises OSError.
    """
    ruleset = _syscall(CREATE_RULESET, struct.pack("Q", _OPEN_FILES | _MOVE_FILES), 8, 0)

    def confine() -> None:
        _libc.prctl(_NO_NEW_PRIVILEGES, *map(ctypes.c_ulong, (1, 0, 0, 0)))
        _syscall(_RESTRICT_SELF, ruleset, 0)

    try:
        for path in (*_list_allowed_paths({Path(each).resolve() for each in closed}), *opened):
            # What has just vanished, or is closed to us anyway, needs no rule.
            with suppress(FileNotFoundError, PermissionError):
                _allow_path(ruleset, path)
        yield confine
    finally:
        os.close(ruleset)


def _list_allowed_paths(closed: set[Path]) -> Iterator[Path]:
    """Landlock can only allow.  So list everything beside the way to these directories."""
    above = {parent for each in closed for parent in each.parents}
    for directory in above:
        with os.scandir(directory) as entries:
            paths = {Path(each.path) for each in entries if not each.is_symlink()}
        yield from paths - above - closed


def _allow_path(ruleset: int, path: Path) -> None:
    handle = os.open(path, os.O_PATH)
    try:
        rights = _OPEN_FILES | (_MOVE_FILES if path.is_dir() else 0)
        _syscall(_ADD_RULE, ruleset, 1, struct.pack("=Qi", rights, handle), 0)
    finally:
        os.close(handle)
