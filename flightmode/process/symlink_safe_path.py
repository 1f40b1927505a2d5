"""A path in a place where PostgreSQL's user can put links."""

import errno
import os
from functools import cache
from pathlib import PosixPath
from typing import IO, Any, Final

from flightmode.model.node_users import CLOSED
from flightmode.process.drop_root_file_rights import find_directory_owner, limit_reads_to_user, limit_writes_to_user

_ALSO_CLOSED: Final = ("/etc/flightmode", "/proc")
"""Root could read etcd's key too, and pgBackRest has the storage's key in its environment."""


@cache
def _resolve_forbidden_dirs(paths: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(f"{os.path.realpath(each)}/" for each in paths)


class GuardedPath(PosixPath):
    """It opens no secret of the node.  Every path that is derived from it is guarded too.

    Otherwise a link in the data directory could make the agent copy a key into a settings file.
    In root's commands it opens only what PostgreSQL's user can open.
    """

    def open(self, *arguments: Any, **options: Any) -> IO[Any]:  # type: ignore[override]
        """Check the file once it is open, because the link may change at any moment."""
        with limit_reads_to_user():
            file: IO[Any] = super().open(*arguments, **options)
        opened = os.readlink(f"/proc/self/fd/{file.fileno()}")
        if opened.startswith(_resolve_forbidden_dirs((*CLOSED, *_ALSO_CLOSED))):
            file.close()
            raise PermissionError(errno.EACCES, "It is a link to a secret of the node", str(self))
        return file


class OwnerPath(PosixPath):
    """Root opens it only with the rights of its directory's owner, who can put a link there."""

    def open(self, *arguments: Any, **options: Any) -> IO[Any]:  # type: ignore[override]
        with limit_writes_to_user(*find_directory_owner(self.parent)), limit_reads_to_user():
            file: IO[Any] = super().open(*arguments, **options)
        return file
