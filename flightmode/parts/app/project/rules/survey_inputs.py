"""Describes a project's packages in the terms of `uv pip compile`, whichever tool installs them."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from packaging.utils import canonicalize_name

from flightmode.parts.app.project.rules import requirements
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table
from flightmode.parts.app.project.rules.lock_files import LOCK_FILES, read_versions
from flightmode.parts.app.project.rules.python_version import convert_poetry_range


@dataclass(frozen=True, slots=True)
class SurveyInputs:
    """A lock only constrains, because it also lists the packages of other systems and groups."""

    files: tuple[str, ...] = ()
    wanted: tuple[str, ...] = ()
    """The requirements of a file that uv can't read."""
    pins: tuple[str, ...] = ()
    """The lock's versions."""
    pinned: tuple[str, ...] = ()
    """The names of the packages whose version the project fixes or caps."""


def read_survey_inputs(project: ProjectFiles, package_list: str) -> SurveyInputs:
    """Read them for the file that lists the packages."""
    versions = read_versions(project, package_list) if package_list in LOCK_FILES else {}
    files, wanted, listed = list[str](), list[str](), requirements.read_dependencies(project)
    poetry = find_nested_table(project.read_toml("pyproject.toml"), "tool", "poetry", "dependencies")
    if package_list.endswith(".txt"):
        files = [package_list]
        listed = list(requirements.parse_requirements(requirements.read_lines(project, package_list)))
    elif package_list.startswith("Pipfile"):
        wanted += _convert_table(find_nested_table(project.read_toml("Pipfile"), "packages"))
    elif package_list == "pylock.toml":
        entries = project.root.read_toml(package_list).get("packages", ())
        wanted += (f"{e['name']};{e.get('marker', '')}".rstrip(";") for e in entries if e.keys() & {"sdist", "wheels"})
    elif poetry and not listed:
        wanted += _convert_table(poetry)
    else:
        files = ["pyproject.toml"]
    parsed = list(requirements.parse_requirements(wanted))
    capped = (e.name for e in (*listed, *parsed) if any(one.operator[0] in "=~<" for one in e.specifier))
    pins = tuple(f"{name}=={min(each)}" for name, each in versions.items() if len(each) == 1)
    pinned = sorted({*versions, *map(canonicalize_name, capped)})
    return SurveyInputs(tuple(files), tuple(map(str, parsed)), pins, tuple(pinned))


def _convert_table(table: dict[str, Any]) -> Iterator[str]:
    """Yield the dependencies of Poetry or Pipenv that come from an index, and have no condition."""
    for name, value in table.items():
        entry = {"version": value} if isinstance(value, str) else value
        if name != "python" and isinstance(entry, dict) and entry.keys() <= {"version", "extras", "index"}:
            version = str(entry.get("version", "")).rpartition("|")[2].replace("^0.", "~0.")
            yield f"{name}[{','.join(entry.get('extras', ()))}]{convert_poetry_range(version)}"
