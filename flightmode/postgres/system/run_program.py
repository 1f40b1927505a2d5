"""Runs PostgreSQL's programs."""

import os
import subprocess
from collections.abc import Sequence

from flightmode import process
from flightmode.errors import PostgresCommandFailed
from flightmode.postgres.settings import PostgresConfig

_SHOWN = 2000
_ENVIRONMENT = {"LC_ALL": "C", "PATH": os.environ.get("PATH", "/usr/bin:/bin"), "PGCONNECT_TIMEOUT": "5"}


async def run_as_postgres(
    config: PostgresConfig,
    argv: Sequence[str],
    *,
    quiet: bool = False,
    given: str | None = None,
    with_stderr: bool = False,
) -> str:
    """Run a program as PostgreSQL's user, and return its output.  Raises PostgresCommandFailed.

    Cancelling the task kills the program and its children.  There is no time limit, because a clone
    may take any time.  With `quiet`, a non-zero exit returns an empty string.
    `given` is its standard input.  `with_stderr` appends its warnings to the output.
    """
    user = process.ProgramUser(config.uid, config.gid)
    try:
        text = None if given is None else given.encode()
        ended = await process.run_program(argv, _ENVIRONMENT, user=user, given=text)
    except OSError as error:
        raise PostgresCommandFailed(f"{argv[0]}: {error.strerror}") from None
    if ended.status == 0:
        return ended.output + ended.complaint if with_stderr else ended.output
    if quiet:
        return ""
    told = ended.complaint.strip()[-_SHOWN:]
    raise PostgresCommandFailed(f"{os.path.basename(argv[0])} exited with {ended.status}: {told}")


def run_as_current_user(argv: Sequence[str]) -> str:
    """Run a short, read-only program as the current user.

    It blocks, so it is for the command line.

    Raises PostgresCommandFailed.
    """
    try:
        done = subprocess.run(argv, env=_ENVIRONMENT, cwd="/", capture_output=True, timeout=30, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise PostgresCommandFailed(f"{argv[0]}: {error}") from None
    if done.returncode != 0:
        complaint = done.stderr.decode(errors="replace").strip()[:_SHOWN]
        raise PostgresCommandFailed(f"{' '.join(argv)}: {complaint}")
    return done.stdout.decode(errors="replace")
