"""The serial numbers of the node certificates that have left the cluster.

It is a file among the secrets, so `provision` brings it to every node, and `regain` finds it there.
The API reads it at each request, so a change needs no restart.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from flightmode.errors import FileMissing
from flightmode.path_exists import path_exists
from flightmode.shell_template import sh

REVOKED: Final = "revoked-certificates"


def read_serials(path: Path) -> set[int]:
    """Read one hexadecimal number a line.  A missing file has none.  Raises FileMissing if it is damaged."""
    try:
        return {int(each, 16) for each in path.read_text("utf-8-sig").split()}
    except FileNotFoundError:
        return set()
    except ValueError:
        text = f"{path} is damaged: each line must be a serial number in hexadecimal"
        raise FileMissing(text, hint=sh(t"sensible-editor {path}")) from None


def read_shipped_serials(path: Path) -> set[int]:
    """Like `read_serials`, on a node.  `provision` ships no empty file, so one has lost its numbers."""
    is_there = path_exists(path)
    if not (serials := read_serials(path)) and is_there:
        raise FileMissing(f"{path} is damaged: it is empty", hint="flightmode provision")
    return serials


def render_serials(serials: Iterable[int]) -> str:
    """Return the text that `read_serials` reads."""
    return "".join(f"{each:x}\n" for each in sorted(serials))
