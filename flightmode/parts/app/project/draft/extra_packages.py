"""Decides which packages a project's commands and libraries need besides its own."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from flightmode.parts.app.project.draft.description import ProjectDescription
from flightmode.parts.app.project.rules.committed_files import ProjectFiles

_PROGRAMS: Final = {
    "gunicorn": (),
    "uvicorn": ("fastapi-cli", "uvicorn-worker"),
    "hypercorn": ("quart",),
    "daphne": ("channels",),
    "granian": (),
    "uwsgi": ("pyuwsgi",),
    "waitress": (),
    "celery": ("django-celery-beat", "django-celery-results", "flower"),
}
"""The programs that commands run, each with the packages that may bring it along."""
_DEBIAN: Final = {
    "psycopg": ("libpq5",),
    "pycairo": ("libcairo2-dev",),
    "python-magic": ("libmagic1",),
    "weasyprint": ("libpango-1.0-0", "libpangoft2-1.0-0"),
}
"""What Python packages without a complete wheel need from Debian, besides the `BUILD_TOOLS` that a deploy adds."""
WEBSOCKET_PACKAGES: Final = frozenset(("channels", "channels-redis", "daphne"))
_DRIVERS: Final = ("psycopg", "asyncpg", "pg8000")


def find_missing_programs(commands: Iterable[str], packages: frozenset[str], *, is_complete: bool) -> Iterator[str]:
    """Yield the known programs that the commands run, and that no package installs.

    `is_complete`: `packages` come from a lock file, and so include what other packages need.
    """
    text = "\n".join(commands)
    for program, bringers in _PROGRAMS.items():
        is_run = re.search(rf"(?m)(^|[;&|] *|\b(exec|-m) |=\S* ){program}(-serve)?( |$)", text)
        is_brought = bool(packages.intersection(bringers)) and (not is_complete or program == "uwsgi")
        if is_run and program not in packages and not is_brought:
            yield program


def describe_packages(
    project: ProjectFiles, packages: frozenset[str], draft: ProjectDescription, *, uses_database: bool
) -> None:
    """Add the server, the database's driver, and Debian's libraries."""
    commands = (draft.command, *draft.workers.values())
    draft.python_packages += find_missing_programs(commands, packages, is_complete=True)
    may_use_websockets = packages & WEBSOCKET_PACKAGES or "uvicorn" in draft.python_packages
    if "uvicorn" in draft.command and may_use_websockets and not packages & {"websockets", "wsproto"}:
        # Without one of these, uvicorn takes a WebSocket for an ordinary request.
        draft.python_packages.append("websockets")
    if uses_database and not any(package.startswith(_DRIVERS) for package in packages):
        draft.python_packages.append("psycopg2-binary")
    if draft.python_packages:
        names = ", ".join(draft.python_packages)
        draft.guesses.append(f"The project does not list {names}, so app.python_packages does.")
    for name in sorted(packages.union(draft.python_packages) & _DEBIAN.keys()):
        if name != "psycopg" or "psycopg-binary" not in packages:
            draft.packages += _DEBIAN[name]
    if any("compilemessages" in command for command in draft.build):
        draft.packages.append("gettext")
    lines = (line.partition("#")[0].strip() for line in project.read_text("Aptfile").split("\n"))
    draft.packages += (line for line in lines if re.fullmatch(r"[a-z0-9][a-z0-9.+-]+", line))
    draft.packages = list(dict.fromkeys(draft.packages))
