"""Whether a hint is a command that a person can type as it stands."""

import re

from flightmode.cli.verbs import VERBS

OURS = re.compile(r"(?:sudo )?flightmode (?P<verb>--help|--version|[a-z]+)( |$)")
# Debian's own programs, and those that it installs for PostgreSQL, Python and remote machines.
PROGRAMS = [
    "adduser",
    "apt-get",
    "cat",
    "chmod",
    "chown",
    "df",
    "du",
    "find",
    "findmnt",
    "getent",
    "ip",
    "ls",
    "mkdir",
    "modprobe",
    "pg_upgrade",
    "pip",
    "psql",
    "runuser",
    "sensible-editor",
    "ss",
    "ssh",
    "ssh-add",
    "ssh-copy-id",
    "ssh-keygen",
    "systemctl",
    "timedatectl",
    "which",
]
THEIRS = re.compile(rf"(?:sudo (?:-u \w+ )?)?(?:\./dev|{'|'.join(PROGRAMS)})( |$)")
# What a person would have to fill in, or read past.
UNTYPABLE = re.compile(r"\b[A-Z][A-Z_]+\b|[()…<>]|  ")
SOMETHING = "x1"
"""Stands for whatever an f-string puts in."""


def is_a_command(hint: str) -> bool:
    """Whether a person can type it as it stands; what is in quotes is, by them."""
    hint = re.sub(r"'[^']*'", SOMETHING, hint)
    ours = OURS.match(hint)
    known = ours["verb"].startswith("-") or ours["verb"] in VERBS if ours else THEIRS.match(hint)
    return bool(known) and not UNTYPABLE.search(hint)
