"""Warns of a project's lists of packages that a build from source does not install."""

import posixpath
import re
from collections.abc import Collection, Iterator
from typing import Final

from packaging.utils import canonicalize_name

from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.rules import requirements
from flightmode.parts.app.project.rules.choose_dependency_file import find_package_list, list_packages
from flightmode.parts.app.project.rules.committed_files import UNREADABLE, ProjectFiles, find_nested_table

_NESTED_LIST: Final = re.compile(r"(?!\.|(dev|test|doc|example)s?/)[^/]+/(requirements\.txt|pyproject\.toml)")
_LOCAL_PATH: Final = re.compile(r"((-e|--editable)[ =]*)?(\.|file:|[\w.-]+/)|.*@ *file:")
_SHOWN_PACKAGES: Final = 5


def warn_of_uninstalled_lists(project: ProjectFiles, installed: frozenset[str]) -> Iterator[str]:
    """Yield a warning for each list that has more packages than the build installs.

    If the project lists packages itself, another folder than src/ may well be another program.
    """
    file = find_package_list(project)
    if _hides_packages(project, file):
        return
    start = f"The build installs from {file}, and leaves out"
    if file.endswith(".txt") and (lacking := _list_declared(project) - installed):
        yield f"{start} pyproject.toml, which lists {_format_names(lacking)}. Add these to {file}, and commit."
    paths = filter(_NESTED_LIST.fullmatch, project.list_paths())
    for folder in dict.fromkeys(map(posixpath.dirname, paths)):
        if installed and folder != "src":
            continue
        nested = ProjectFiles(project.files, project.path_from_root(folder))
        try:
            lists = {find_package_list(nested): list_packages(nested)}
        except ProjectUnfit as error:
            # The build does not read this folder's files, so their faults must not stop it.
            if error.case == UNREADABLE:
                problem = error.message.partition("\n")[0]
                yield f"{problem} If the application needs the packages of {folder}/, the build lacks them."
            continue
        lists.setdefault("pyproject.toml", _list_declared(nested))
        left_out = [
            f"{folder}/{name}, which lists {_format_names(packages - installed)}"
            for name, packages in lists.items()
            if packages - installed
        ]
        if left_out:
            yield (
                f"{start} {', and '.join(left_out)}. If the application is in {folder}/, name that folder as the "
                "project, with `init --app` or in app.project."
            )


def _hides_packages(project: ProjectFiles, file: str) -> bool:
    """Whether the file installs packages that it does not name, by a path or by a build backend."""
    if file == "pyproject.toml":
        return "dependencies" in str(find_nested_table(project.read_toml(file), "project").get("dynamic"))
    return file.endswith(".txt") and any(map(_LOCAL_PATH.match, requirements.read_lines(project, file)))


def _list_declared(project: ProjectFiles) -> frozenset[str]:
    """Return what pyproject.toml asks for on every platform.  One that is not installed may be malformed."""
    try:
        declared = requirements.read_dependencies(project)
    except ProjectUnfit, TypeError:
        return frozenset()
    return frozenset(canonicalize_name(requirement.name) for requirement in declared if requirement.marker is None)


def _format_names(packages: Collection[str]) -> str:
    more = f" and {len(packages) - _SHOWN_PACKAGES} more" if len(packages) > _SHOWN_PACKAGES else ""
    return ", ".join(sorted(packages)[:_SHOWN_PACKAGES]) + more
