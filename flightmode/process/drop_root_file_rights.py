"""Limits root's rights to files, where another user can put links.  See setfsuid(2).

The process stays root for all else: PostgreSQL's peer login, signals, and its children's users.
"""

import ctypes
import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Final

_LIBC: Final = ctypes.CDLL(None, use_errno=True)
_CAPABILITY_VERSION: Final = 0x20080522
_READS_ALL: Final = 1 << 2
"""CAP_DAC_READ_SEARCH."""
_EFFECTIVE, _PERMITTED = 0, 1


@contextmanager
def limit_thread_to_user(uid: int, gid: int, *, reads_all: bool = False) -> Iterator[None]:
    """Give this thread only that user's rights to files.  It does nothing unless we are root.

    A thread that starts meanwhile inherits the limit.  So use `limit_writes_to_user` around an await.
    """
    if os.geteuid() != 0:
        yield
        return
    before = (ctypes.c_uint32 * 6)()
    _call_capability_syscall("capget", before)
    group, user = _LIBC.setfsgid(gid), _LIBC.setfsuid(uid)
    try:
        if _LIBC.setfsuid(-1) != uid:
            raise PermissionError(f"root can't take the rights of the user {uid}")
        if uid != 0:
            now = (ctypes.c_uint32 * 6)()
            _call_capability_syscall("capget", now)
            now[_EFFECTIVE] &= ~_READS_ALL
            now[_EFFECTIVE] |= now[_PERMITTED] & _READS_ALL if reads_all else 0
            _call_capability_syscall("capset", now)
        yield
    finally:
        _LIBC.setfsuid(user)
        _LIBC.setfsgid(group)
        _call_capability_syscall("capset", before)


@contextmanager
def limit_writes_to_user(uid: int, gid: int) -> Iterator[None]:
    """Let root change only the files that this user can change.  Enter it before the event loop.

    Root still reads its settings, its keys and its own code.  `GuardedPath` limits the reading.
    """
    groups = os.getgroups() if os.geteuid() == 0 else []
    if groups:
        os.setgroups([])
    try:
        with limit_thread_to_user(uid, gid, reads_all=True):
            yield
    finally:
        if groups:
            os.setgroups(groups)


def limit_reads_to_user() -> AbstractContextManager[None]:
    """Within `limit_writes_to_user`, let this thread read only what that user can read."""
    uid = _LIBC.setfsuid(-1)
    return nullcontext() if uid == os.geteuid() else limit_thread_to_user(uid, _LIBC.setfsgid(-1))


def find_directory_owner(directory: Path) -> tuple[int, int]:
    """Return the user and group who can put links there: those of a link itself come first."""
    found = os.lstat(directory)
    found = found if found.st_uid else os.stat(directory)
    return found.st_uid, found.st_gid


def _call_capability_syscall(name: str, sets: ctypes.Array[ctypes.c_uint32]) -> None:
    this_thread = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION, 0)
    if getattr(_LIBC, name)(this_thread, sets) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{name}: {os.strerror(number)}")
