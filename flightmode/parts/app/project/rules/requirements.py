"""Reads the packages that a project asks for, from requirements files and pyproject.toml."""

import posixpath
import re
from collections.abc import Iterable, Iterator
from typing import Final

from packaging.requirements import InvalidRequirement, Requirement

from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.rules.committed_files import UNREADABLE, ProjectFiles, find_nested_table

_FILES: Final = ("requirements.txt", "requirements/production.txt", "requirements/prod.txt")
_INCLUDE: Final = re.compile(r"(?:-r|--requirement\b)[ =]*(.+)")
_EDITABLE: Final = re.compile(r"(?m)^[ \t]*(?:-e|--editable)[ \t=]*(?=(?:\S+ ?@ ?)?git\+)")
_EGG: Final = re.compile(r"[#&]egg=([\w.-]+)")


def find_requirements_file(project: ProjectFiles) -> str:
    """Return the path of the requirements file for production, or an empty text."""
    return next(filter(project.has_file, _FILES), "")


def read_lines(project: ProjectFiles, path: str) -> list[str]:
    """Return a requirements file's lines, with those of its `-r` files.  Raises ProjectUnfit."""
    return _follow_includes(project, path)[0]


def drop_editable_marks(project: ProjectFiles) -> dict[str, bytes]:
    """Return each requirements file with `-e git+…`, without that `-e`, by its path from the root.

    `pip freeze` writes such lines, and uv refuses them.
    """
    file = find_requirements_file(project)
    paths = _follow_includes(project, file)[1] if file else []
    texts = {project.path_from_root(path): project.read_text(path) for path in paths}
    marked = {path: text for path, text in texts.items() if _EDITABLE.search(text)}
    return {path: _EDITABLE.sub("", text).encode() for path, text in marked.items()}


def _follow_includes(project: ProjectFiles, path: str) -> tuple[list[str], list[str]]:
    """Return the lines, and the files that hold them."""
    lines = list[str]()
    paths = [path]
    for including in paths:
        for line in project.read_text(including).replace("\\\n", " ").splitlines():
            text = re.sub(r"(^|\s)#.*", "", line).strip()
            if not (include := _INCLUDE.fullmatch(text)) or "://" in text:
                lines += filter(None, [text])
                continue
            other = posixpath.normpath(posixpath.join(posixpath.dirname(including), include[1]))
            if not project.has_file(other):
                raise ProjectUnfit(
                    f"{including} includes {include[1]}, which is not in the project's commit.\n"
                    "Commit that file inside the project's directory, or remove the line.",
                    case=UNREADABLE,
                )
            if other not in paths:
                paths.append(other)
    return lines, paths


def parse_requirements(lines: Iterable[str]) -> Iterator[Requirement]:
    """Yield each line that names a package.  The installer judges options, paths and mistakes."""
    for line in lines:
        egg = _EGG.search(line)
        try:
            yield Requirement(egg[1] if egg else re.split(r"\s--?[a-zC]", line)[0])
        except InvalidRequirement:
            continue


def read_dependencies(project: ProjectFiles) -> list[Requirement]:
    """Return `project.dependencies` of pyproject.toml."""
    table = find_nested_table(project.read_toml("pyproject.toml"), "project")
    return list(parse_requirements(map(str, table.get("dependencies", ()))))
