"""Prints the files that flightmode.toml names for a node's proxy, as JSON.

systemd runs it with the agent's rights, and connects its output to the proxy.  Its unit names the
files, so the proxy can ask for no other.  `proxy/fetch_unreadable_referenced_files.py` is the other side.
"""

import json
import os
import stat
import sys
from base64 import b64encode
from collections.abc import Collection, Iterable

from flightmode.model.node_users import CLOSED
from flightmode.signals import reset_signals


def read_files_as_base64(paths: Iterable[str], closed: Collection[str] = CLOSED) -> dict[str, str]:
    """Return each readable file in base64, by its path.  The others are reported in the log."""
    found = {}
    for path in paths:
        try:
            found[path] = b64encode(_read_unless_forbidden(path, closed)).decode()
        except OSError as wrong:
            print(f"{path} is not sent to the proxy: {wrong.strerror or wrong}", file=sys.stderr)
    return found


def _read_unless_forbidden(path: str, closed: Collection[str]) -> bytes:
    """PostgreSQL's user may have put a link on the way.  So check the file once it is open."""
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            raise PermissionError("it is not a file")
        opened = os.readlink(f"/proc/self/fd/{file.fileno()}")
        for each in (*closed, "/proc"):
            real = os.path.realpath(each)
            if opened.startswith(f"{real}/") and path != each + opened.removeprefix(real):
                raise PermissionError("it is a link to a secret of the node")
        return file.read()


if __name__ == "__main__":
    reset_signals()
    json.dump(read_files_as_base64(sys.argv[1:]), sys.stdout)
