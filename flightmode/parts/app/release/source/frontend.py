"""Builds the project's front end on this computer, so that all machines get the same bytes."""

import io
import os
import re
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from flightmode.config.app import Frontend
from flightmode.errors import FrontendFailed
from flightmode.parts.app.release.source.build_command_wrapper import wrap_command

_INHERITED_VARIABLES: Final = re.compile(
    r"PATH|HOME|USER|LOGNAME|LANG|TERM|TMPDIR|(HTTPS?|NO)_PROXY|SSL_CERT_\w+|NODE_(?!ENV$)\w+"
    r"|(LC|XDG|NPM|BUN|YARN|PNPM|COREPACK|NVM|FNM|VOLTA|ASDF|MISE)_\w+",
    re.IGNORECASE,
)
"""The variables that the command gets.  Others may hold secrets, or settings for development."""


def build_frontend(repository: bytes, prefix: str, frontend: Frontend) -> dict[str, bytes]:
    """Run the command in `prefix` of a copy of that tar, and return the output folder's files.

    Raises FrontendFailed.
    """
    with TemporaryDirectory(prefix="flightmode-frontend-") as name:
        copy = Path(name).resolve()
        with tarfile.open(fileobj=io.BytesIO(repository)) as files:
            # git writes no path that leaves the directory, and none behind a link.
            files.extraction_filter = lambda member, _: member
            files.extractall(copy)
        output = copy / prefix / frontend.output
        change_times = {path: path.lstat().st_ctime_ns for path in output.rglob("*")}
        _run_command(frontend.command, copy / prefix)
        outputs = sorted(_list_files(output, copy, ())) if output.is_dir() else []
        if all(change_times.get(path) == path.lstat().st_ctime_ns for path in outputs):
            raise FrontendFailed(
                f"`app.frontend.command` has written no file into {frontend.output}.\n"
                "Set `app.frontend.output` to the folder that it writes, as a path from the "
                "project's directory.",
                hint="git status --short --ignored",
            )
        return {path.relative_to(output).as_posix(): path.read_bytes() for path in outputs}


def _run_command(command: str, directory: Path) -> None:
    words = wrap_command(command)
    environment = {key: value for key, value in os.environ.items() if _INHERITED_VARIABLES.fullmatch(key)}
    # Standard output is kept for the result of the deploy.
    status = subprocess.run(
        words, cwd=directory, env=environment, stdin=subprocess.DEVNULL, stdout=sys.__stderr__, check=False
    ).returncode
    if status != 0:
        why = "names a program that this computer lacks" if status == 127 else "has failed"
        raise FrontendFailed(
            f"`app.frontend.command` {why} (exit status {status}). Its output is above.\n"
            "It ran in a clean copy of the commit, so it must install its packages first. "
            "Try it in a fresh clone.",
            hint="git clone . ../fresh-clone",
        )


def _list_files(path: Path, copy: Path, ancestors: tuple[Path, ...]) -> Iterator[Path]:
    """Yield the files below `path`.  Links are followed, but only inside `copy`."""
    real = Path(os.path.realpath(path))
    if not real.is_relative_to(copy) or real in ancestors or not (real.is_dir() or real.is_file()):
        raise FrontendFailed(
            f"{os.path.relpath(path, copy)} of the front end is a link that leads out of the "
            "project, to nothing, or in a circle.\nLet the command write the file itself."
        )
    if real.is_file():
        yield path
        return
    for child in path.iterdir():
        yield from _list_files(child, copy, (*ancestors, real))
