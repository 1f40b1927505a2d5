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
    project: ProjectFiles, packages: frozenset[str], found: ProjectDescription, *, uses_database: bool
) -> None:
    """Add the server, the database's driver, and Debian's libraries."""
    commands = (found.command, *found.workers.values())
    found.python_packages += find_missing_programs(commands, packages, is_complete=True)
    may_use_websockets = packages & WEBSOCKET_PACKAGES or "uvicorn" in found.python_packages
    if "uvicorn" in found.command and may_use_websockets and not packages & {"websockets", "wsproto"}:
        # Without one of these, uvicorn takes a WebSocket for an ordinary request.
        found.python_packages.append("websockets")
    if uses_database and not any(each.startswith(_DRIVERS) for each in packages):
        found.python_packages.append("psycopg2-binary")
    if found.python_packages:
        names = ", ".join(found.python_packages)
        found.guesses.append(f"The project does not list {names}, so app.python_packages does.")
    for name in sorted(packages.union(found.python_packages) & _DEBIAN.keys()):
        if name != "psycopg" or "psycopg-binary" not in packages:
            found.packages += _DEBIAN[name]
    if any("compilemessages" in each for each in found.build):
        found.packages.append("gettext")
    lines = (each.partition("#")[0].strip() for each in project.read_text("Aptfile").split("\n"))
    found.packages += (each for each in lines if re.fullmatch(r"[a-z0-9][a-z0-9.+-]+", each))
    found.packages = list(dict.fromkeys(found.packages))
