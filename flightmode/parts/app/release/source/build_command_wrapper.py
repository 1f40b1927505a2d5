"""The shell that runs the user's commands for a build or a migration.  Pure."""

from typing import Final

_YES: Final = 'yes() { command yes "$@" 2>/dev/null || :; }; function /usr/bin/yes { yes "$@"; }; '
"""`yes` always ends with a broken pipe, which must not fail `yes | command` under pipefail.  For any other program,
a broken pipe means unfinished work, and remains a failure."""


def wrap_command(command: str) -> list[str]:
    """Return the arguments that run the command in bash.  In `a; b` and in `a | b`, a failure of `a` counts too."""
    return ["bash", "--norc", "-e", "-o", "pipefail", "-c", _YES + command]
