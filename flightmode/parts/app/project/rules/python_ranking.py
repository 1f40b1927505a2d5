"""Ranks Pythons by the wheels that a project's packages have for them.  Pure.  A `minor` is the N of Python 3.N.

The build plan holds the `SurveyInputs`.  A machine resolves them with uv once for each Python
(release/source/wheel_survey.py), and answers with a `WheelSurvey`.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Any, Final

from packaging.utils import canonicalize_name

from flightmode.parts.app.project.rules import requirements
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table
from flightmode.parts.app.project.rules.lock_files import LOCK_FILES, read_versions
from flightmode.parts.app.project.rules.python_version import OLD_ENOUGH, convert_poetry_range

SURVEYED: Final = range(8, 15)
"""Up to the newest Python with which builds are tested.  A project can still name a newer one."""


@dataclass(frozen=True, slots=True)
class SurveyInputs:
    """The project's packages as the input of `uv pip compile`, whichever tool installs them.

    A lock serves only as a constraint, because it also lists the packages of other systems and groups.
    """

    files: tuple[str, ...] = ()
    """The files from which uv reads the requirements."""
    wanted: tuple[str, ...] = ()
    """The requirements of a file that uv can't read."""
    pins: tuple[str, ...] = ()
    """The lock's versions."""
    pinned: tuple[str, ...] = ()
    """The names of the packages whose version the project fixes or caps."""


def read_survey_inputs(project: ProjectFiles, package_list: str) -> SurveyInputs:
    """Describe the packages that the file `package_list` installs."""
    versions = read_versions(project, package_list) if package_list in LOCK_FILES else {}
    files = list[str]()
    wanted = list[str]()
    listed = requirements.read_dependencies(project)
    poetry = find_nested_table(project.read_toml("pyproject.toml"), "tool", "poetry", "dependencies")
    if package_list.endswith(".txt"):
        files = [package_list]
        listed = list(requirements.parse_requirements(requirements.read_lines(project, package_list)))
    elif package_list.startswith("Pipfile"):
        wanted += _convert_table(find_nested_table(project.read_toml("Pipfile"), "packages"))
    elif package_list == "pylock.toml":
        entries = project.root.read_toml(package_list).get("packages", ())
        wanted += (
            f"{entry['name']};{entry.get('marker', '')}".rstrip(";")
            for entry in entries
            if entry.keys() & {"sdist", "wheels"}
        )
    elif poetry and not listed:
        wanted += _convert_table(poetry)
    else:
        files = ["pyproject.toml"]
    parsed = list(requirements.parse_requirements(wanted))
    capped = (
        requirement.name
        for requirement in (*listed, *parsed)
        if any(clause.operator[0] in "=~<" for clause in requirement.specifier)
    )
    pins = tuple(f"{name}=={min(locked)}" for name, locked in versions.items() if len(locked) == 1)
    pinned = sorted({*versions, *map(canonicalize_name, capped)})
    return SurveyInputs(tuple(files), tuple(map(str, parsed)), pins, tuple(pinned))


def _convert_table(table: dict[str, Any]) -> Iterator[str]:
    """Yield the dependencies of Poetry or Pipenv that come from an index, and have no condition."""
    for name, value in table.items():
        entry = {"version": value} if isinstance(value, str) else value
        if name != "python" and isinstance(entry, dict) and entry.keys() <= {"version", "extras", "index"}:
            version = str(entry.get("version", "")).rpartition("|")[2].replace("^0.", "~0.")
            yield f"{name}[{','.join(entry.get('extras', ()))}]{convert_poetry_range(version)}"


@dataclass(frozen=True, slots=True)
class SurveyedPackage:
    """A package that uv would install."""

    name: str
    version: str
    has_wheel: bool
    uploaded: str = ""
    """Like 2023-10-25.  Empty if the index does not say."""


@dataclass(frozen=True, slots=True)
class SurveyedPython:
    """What uv would install for one Python."""

    minor: int
    packages: tuple[SurveyedPackage, ...]


@dataclass(frozen=True, slots=True)
class WheelSurvey:
    """uv's answers.  Nothing is known about a Python that is in neither list."""

    resolved: tuple[SurveyedPython, ...] = ()
    unfit: tuple[int, ...] = ()
    """The Pythons for which uv finds no solution."""

    def list_lacking(self, minor: int) -> list[str]:
        """Return the packages that have no wheel for this Python, but have one for another."""
        possible = {
            (package.name, package.version)
            for python in self.resolved
            for package in python.packages
            if package.has_wheel
        }
        packages = (package for python in self.resolved if python.minor == minor for package in python.packages)
        return [
            package.name
            for package in packages
            if not package.has_wheel and (package.name, package.version) in possible
        ]

    def rank_minors(
        self, allowed: Collection[int], pinned: Collection[str], at_hand: Collection[int] = ()
    ) -> list[int]:
        """Return the Pythons that fit, the best first: the newest of those that lack the fewest wheels.

        The others are fallbacks for a failed download.  So in a tie among them, a Python that is installed already
        (`at_hand`) comes first.
        """
        newest = self._find_newest_known(pinned)
        lacking = {python.minor: self.list_lacking(python.minor) for python in self.resolved if python.minor in allowed}
        # Only a pin is a reason for a very old Python, which would also bring old versions of all other packages.
        cost = {
            minor: (sum(name in pinned for name in names), minor < OLD_ENOUGH, len(names))
            for minor, names in lacking.items()
        }
        minors = sorted(cost, key=lambda minor: (cost[minor], minor > newest, abs(minor - newest)))
        return minors[:1] + sorted(minors[1:], key=lambda minor: (cost[minor], minor not in at_hand))

    def _find_newest_known(self, pinned: Collection[str]) -> int:
        """Return the newest Python that existed when the last of the pinned versions appeared.

        A wheel of pure Python claims all later Pythons too, but Django 3.2 imports a module that 3.13 lacks.
        Python 3.N appears in October of the year 2011 + N (PEP 602).
        """
        days = [package.uploaded for python in self.resolved for package in python.packages if package.name in pinned]
        if not days or not all(days):
            return SURVEYED[-1]
        return max(minor for minor in SURVEYED if minor <= OLD_ENOUGH or f"{2011 + minor}-10" <= max(days))
