"""Renders root's commands for the places where PostgreSQL's user can put links.  Pure."""

import os.path
from pathlib import PurePosixPath
from shlex import join
from typing import Final

from flightmode.program_files import render_program
from flightmode.provision.desired.desired_state import STATE, Ownership
from flightmode.shell_template import sh

_OF_POSTGRES: Final = ("/var/lib/postgresql", STATE)


def render_as_user(user: str, script: str) -> str:
    """Render a command that runs the script with only that user's rights."""
    return sh(t"(cd / && setpriv --reuid {user} --regid {user} --init-groups -- sh -c {script})")


def render_probe_functions(user: str) -> str:
    """Render shell functions with which root looks at absolute paths where `user` can put links.

    - `run_for PATH COMMAND` runs as that user if the user can change a part of the path.
    - `run_in DIRECTORY COMMAND` runs there, and keeps root's rights if no link leads there.
    - `read_file PATH` prints a file by the same rule.
    """
    theirs = t"-maxdepth 0 '(' -user {user} -o -group {user} -perm -020 ')'"
    return render_program(__file__, "probe_functions.sh", user_can_change=theirs, user=user)


def render_enter_directory(path: str, user: str) -> str:
    """Render commands that create the directory if it is missing, and enter it, or else exit.

    They trust a link only in a directory that nobody but root can change.  Behind any other link
    they work only in directories of `user`.  What follows must use relative paths.
    """
    told = "$path leads through a link to a directory that $owner does not own: check that link"
    return render_program(__file__, "enter_directory.sh", path=path, user=user, refusal=told)


def render_in_data_parent(data_dir: str, user: str, script: str) -> str:
    """Render a command that runs the script in the data directory's parent, if that exists.

    `$data` is the data directory's name there.
    """
    above, name = os.path.split(data_dir)
    enter = render_enter_directory(above, user)
    return sh(t"[ ! -d {above} ] || ({enter:raw}\ndata=./{name}\n{script:raw})")


def render_make_directory(path: str, owned: Ownership) -> str:
    """Render a shell command that creates a directory, or sets its owner and mode if it exists."""
    user, _, group = owned.owner.partition(":")
    if any(PurePosixPath(home) in PurePosixPath(path).parents for home in _OF_POSTGRES):
        return render_safe_chown_dir(path, owned)
    # Without the slash, the Rust coreutils change the owner of a link, and not of the directory behind it.
    return join(["install", "-d", "-m", f"{owned.mode:04o}", "-o", user, "-g", group, f"{path}/"])


def render_safe_chown_dir(path: str, owned: Ownership) -> str:
    """Like `render_make_directory`, for a path on which the new owner may have put a link."""
    user, _, group = owned.owner.partition(":")
    give = sh(t"chown {user}:{group} . && chmod {owned.mode:04o} .")
    return f"({render_enter_directory(path, user)}\n{give})"
