"""Checks and creates `proxy.socket_dir`, the directory that containers mount.

A bind mount refers to the directory's inode.  So nothing here removes or replaces a directory.
"""

import os
import pwd
import socket
from collections.abc import Iterable
from pathlib import Path

from flightmode.config.derived.proxy_socket import SOCKET_DIR, SOCKET_PATH_BYTES, unix_socket_path
from flightmode.errors import SocketDirUnusable
from flightmode.shell_template import sh


def check_socket_dir(directory: Path, port: int) -> None:
    """Raise SocketDirUnusable unless this process can create its socket there.  Changes nothing."""
    size = len(os.fsencode(unix_socket_path(directory, port)))
    if size > SOCKET_PATH_BYTES:
        why = f"the socket's path has {size} bytes, and Linux allows {SOCKET_PATH_BYTES}"
        raise _unusable_dir_error(directory, why)
    there = next(each for each in (directory, *directory.parents) if os.path.lexists(each))
    if not os.path.isdir(there):
        raise _unusable_dir_error(directory, f"{there} is not a directory")
    if os.access(there, os.W_OK | os.X_OK):
        return
    user = _current_user_name()
    why = f"the user {user} can't write in {there}"
    if not _is_safe_to_chown(directory, there):
        raise _unusable_dir_error(directory, why)
    hint = sh(t"sudo install -d -m 0755 -o {user} {directory}")
    raise SocketDirUnusable(f"proxy.socket_dir is {directory}, but {why}", hint=hint)


def make_socket_dir(directory: Path, port: int) -> None:
    """Create what is missing of the path, open to every user.  Raises SocketDirUnusable.

    An existing directory keeps its owner and mode.
    """
    check_socket_dir(directory, port)
    try:
        for each in (*reversed(directory.parents), directory):
            if not each.exists():
                each.mkdir(exist_ok=True)
                # The umask must not shut out a container's user.
                each.chmod(0o755)
    except OSError as wrong:
        raise _unusable_dir_error(directory, f"it can't be created: {wrong.strerror}") from None


def drop_deleted_socket(sockets: Iterable[int], path: Path) -> list[int]:
    """Close an inherited socket of this path if its file was deleted, and return the others.

    No client can reach that socket.  Without it, the proxy creates a new one.
    """
    kept = []
    for number in sockets:
        with socket.socket(fileno=os.dup(number)) as inherited:
            is_there = inherited.getsockname() == str(path)
        if is_there and not _is_listening(path):
            os.close(number)
        else:
            kept.append(number)
    return kept


def _is_listening(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as client:
        client.setblocking(False)
        try:
            client.connect(str(path))
        except OSError as wrong:
            return not isinstance(wrong, FileNotFoundError | ConnectionRefusedError)
    return True


def _is_safe_to_chown(directory: Path, there: Path) -> bool:
    """Whether a new owner would help, and would take no files from anybody."""
    if os.statvfs(there).f_flag & os.ST_RDONLY or not os.access(there, os.X_OK):
        return False
    return there != directory or (os.access(there, os.R_OK) and not any(there.iterdir()))


def _unusable_dir_error(directory: Path, why: str) -> SocketDirUnusable:
    return SocketDirUnusable(f"proxy.socket_dir is {directory}, but {why}. Name a new directory, such as {SOCKET_DIR}")


def _current_user_name() -> str:
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return str(os.getuid())
