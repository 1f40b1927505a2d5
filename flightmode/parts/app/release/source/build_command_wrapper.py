"""The shell that runs the user's commands for a build or a migration.  Pure."""

from typing import Final

_YES: Final = 'yes() { command yes "$@" 2>/dev/null || :; }; function /usr/bin/yes { yes "$@"; }; '
"""`yes` ends only when its reader does, and then fails.  Any other program that loses its reader
was cut off in its work, so that stays a failure."""


def wrap_command(command: str) -> list[str]:
    """Return the words that run it.  In `a; b` and in `a | b`, a failure of `a` counts too."""
    return ["bash", "--norc", "-e", "-o", "pipefail", "-c", _YES + command]
