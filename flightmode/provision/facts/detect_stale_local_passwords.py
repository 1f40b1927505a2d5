"""Notices that a machine has newer passwords than the operator's directory.  Pure."""

from collections.abc import Collection
from typing import Final

from flightmode.errors import DirectoryOutdated
from flightmode.model.text.printable import escape_unprintable
from flightmode.pki.password_change_log import CHANGES
from flightmode.provision.desired.desired_state import ETC, DesiredHost

PATH: Final = f"{ETC}/secrets/{CHANGES}"
_UNREADABLE: Final = "unreadable"
_READ: Final = f"dd if={PATH} iflag=nofollow,nonblock status=none 2>/dev/null"
"""Before an upgrade, PostgreSQL's user can put a link there."""
LAST_CHANGE: Final = f"[ ! -e {PATH} ] || {{ {_READ} || echo {_UNREADABLE}; }} | tail -n 1"
"""A shell command.  It prints nothing on a machine that knows no change."""


def refuse_outdated_directory(machine: str, last: str, known: Collection[str]) -> None:
    """Raise DirectoryOutdated unless the machine's `last` change is `known` to the directory."""
    if last == _UNREADABLE:
        raise DirectoryOutdated(
            "it is unknown whether this copy of the cluster's directory has the newest passwords: "
            f"{machine} can't read {PATH}.\n"
            "Repair that file. If you are sure that this copy is the newest, remove the file."
        )
    if last and last not in known:
        raise DirectoryOutdated(
            f"this copy of the cluster's directory has outdated passwords: {machine} has a change "
            f"that secrets/{CHANGES} lacks ({escape_unprintable(last)}).\n"
            "Replace this directory with the copy that made that change. If that copy is lost, "
            "run `flightmode regain` as root on a database node."
        )


def refuse_outdated_files(host: DesiredHost, last: str) -> None:
    """Like `refuse_outdated_directory`, with the list that the host would get.  A witness gets none."""
    if any(file.path == f"{ETC}/secrets/app" for file in host.files):
        content = next((file.content for file in host.files if file.path == PATH), b"")
        refuse_outdated_directory(host.name, last, content.decode().splitlines())
