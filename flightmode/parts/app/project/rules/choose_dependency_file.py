"""Decides which file lists a project's Python packages, and names these packages."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from packaging.utils import canonicalize_name

from flightmode.errors import LockStale, ProjectUnfit
from flightmode.parts.app.project.rules import lock_files, requirements
from flightmode.parts.app.project.rules.committed_files import UNREADABLE, ProjectFiles, find_nested_table

_OTHER_LIST: Final = re.compile(r"setup\.py|requirements(?!.*(dev|test|doc))[\w./-]*\.(txt|in)")


def find_package_list(project: ProjectFiles) -> str:
    """Return the file from which the packages are installed.  Raises ProjectUnfit."""
    if locks := lock_files.find_lock_files(project):
        return locks[0]
    if stray := next(filter(project.has_file, lock_files.LOCK_FILES), ""):
        raise LockStale(
            f"{project.path_from_root(stray)} is not used, because its directory belongs to a uv workspace."
            "\nRun `uv lock`, and commit the workspace's uv.lock in its place."
        )
    if file := requirements.find_requirements_file(project):
        return file
    if project.has_file("Pipfile") and not requirements.read_dependencies(project):
        return "Pipfile"
    if project.has_file("pyproject.toml"):
        _refuse_ignored_list(project)
        return "pyproject.toml"
    raise ProjectUnfit(
        "the project has no requirements.txt, no pyproject.toml and no Pipfile.\n"
        "Name your project's directory, or commit one of these files."
    )


def list_packages(project: ProjectFiles) -> frozenset[str]:
    """Return the packages for production, in lower case and with `-`.  Raises ProjectUnfit.

    Only a lock file also names the packages that these need.
    """
    file = find_package_list(project)
    with refuse_malformed(file):
        if file in lock_files.LOCK_FILES:
            names = list(lock_files.list_installed(project, file))
        elif file == "Pipfile":
            names = list(find_nested_table(project.read_toml(file), "packages"))
        elif file == "pyproject.toml":
            poetry = find_nested_table(project.read_toml(file), "tool", "poetry", "dependencies")
            names = [requirement.name for requirement in requirements.read_dependencies(project)]
            names += poetry.keys() - {"python"}
        else:
            lines = requirements.read_lines(project, file)
            names = [requirement.name for requirement in requirements.parse_requirements(lines)]
    return frozenset(map(canonicalize_name, names))


@contextmanager
def refuse_malformed(file: str) -> Iterator[None]:
    """Raise ProjectUnfit if a file parses, but has another structure than its tool writes."""
    try:
        yield
    except (KeyError, TypeError, AttributeError, ValueError) as error:
        raise ProjectUnfit(
            f"{file}, or a file that belongs to it, has a wrong or a missing value: {error}.\n"
            "Your package tool names the line. Repair it, and commit.",
            case=UNREADABLE,
        ) from None


def _refuse_ignored_list(project: ProjectFiles) -> None:
    """uv installs nothing from a pyproject.toml that holds only settings, and succeeds."""
    document = project.read_toml("pyproject.toml")
    if "project" in document or find_nested_table(document, "tool", "poetry"):
        return
    for path in filter(_OTHER_LIST.fullmatch, project.list_paths()):
        line = "." if path == "setup.py" else f"-r {path}"
        raise ProjectUnfit(
            f"pyproject.toml lists no packages, and {path} would not be installed.\n"
            f"Commit a requirements.txt that names the list for production, like `{line}`."
        )
