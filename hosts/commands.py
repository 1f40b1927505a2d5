"""Runs the local commands that create hosts."""

import subprocess


class HostsFailed(Exception):
    """The machine can't make hosts, or one did not do as it should."""


def run(*argv: str, stdin: bytes = b"") -> None:
    """Run a command.  Raises HostsFailed with the end of its output."""
    done = subprocess.run(argv, input=stdin, capture_output=True)
    if done.returncode != 0:
        output = (done.stderr or done.stdout).decode(errors="replace")
        raise HostsFailed(f"{' '.join(argv)}: {output[-2000:]}")
