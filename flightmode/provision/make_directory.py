"""Renders the command with which root sets up a directory.  Pure."""

from pathlib import PurePosixPath
from shlex import join, quote
from typing import Final

from flightmode.provision.desired import STATE, Owned

_OF_POSTGRES: Final = ("/var/lib/postgresql", STATE)


def render_make_directory(path: str, owned: Owned) -> str:
    """Render a shell command that creates a directory, or sets its owner and mode if it exists."""
    user, _, group = owned.owner.partition(":")
    for home in _OF_POSTGRES:
        if PurePosixPath(home) in PurePosixPath(path).parents:
            return render_make_below(home, path, owned)
    return join(["install", "-d", "-m", f"{owned.mode:04o}", "-o", user, "-g", group, path])


def render_make_below(home: str, path: str, owned: Owned) -> str:
    """PostgreSQL's user can put links into `home`.  No directory behind one gets a new owner."""
    user, below = owned.owner.partition(":")[0], quote(path.removeprefix(home))
    told = f"{path} leads through a link to a directory that {user} does not own: check that link"
    return f"""(umask 022 && mkdir -p {quote(path)} && cd -P {quote(path)} || exit 1
[ "$(pwd -P)" = "$(realpath {quote(home)})"{below} ] || [ "$(stat -c %U .)" = {quote(user)} ] ||
    {{ echo {quote(told)} >&2; exit 1; }}
chown {quote(owned.owner)} . && chmod {owned.mode:04o} .)"""
