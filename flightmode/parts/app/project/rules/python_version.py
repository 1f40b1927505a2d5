"""Decides which Pythons a project may run on."""

import re
from dataclasses import dataclass
from typing import Final

from packaging.specifiers import InvalidSpecifier, SpecifierSet

from flightmode.errors import PythonUnfit
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table
from flightmode.parts.app.project.rules.lock_files import find_lock_files
from flightmode.parts.app.project.rules.uv_workspace import list_members

_MINORS: Final = range(8, 30)
"""uv has no Python before 3.8."""
OLD_ENOUGH: Final = 11
"""Python 3.11 still has the modules that old packages import, such as distutils."""
_PATCHES: Final = range(40)
_VERSION: Final = re.compile(r"(?:c?python[-@]?)?(\d+(?:\.\d+){0,2})(?:\.x|[/-].*)?", re.IGNORECASE)
_OTHER_KIND: Final = re.compile(r"\d+\.\d.*|(pypy|graalpy|pyodide|jython)[-@\d].*")


@dataclass(frozen=True, slots=True)
class PythonRange:
    """The versions that all of the project's files allow."""

    specifier: str = ""
    """As in `requires-python`.  Empty: the project names no version."""
    source: str = ""
    """The files that say so."""

    def list_minors(self) -> list[int]:
        """Return each N of which some Python 3.N is allowed."""
        allowed = SpecifierSet(self.specifier)
        return [minor for minor in _MINORS if any(f"3.{minor}.{patch}" in allowed for patch in _PATCHES)]

    def choose_minor(self) -> int:
        """Return the Python to use if nothing is known about the packages.  Older Pythons have more wheels."""
        minors = self.list_minors()
        return min((minor for minor in minors if minor >= OLD_ENOUGH), default=minors[-1])

    def narrow_to(self, minor: int) -> PythonRange:
        """Return the allowed versions of Python 3.`minor`."""
        if self.list_minors() == [minor]:
            return self
        return PythonRange(f"{self.specifier},==3.{minor}.*".lstrip(","), self.source)


def choose_python(project: ProjectFiles) -> PythonRange:
    """Combine the first pinned version with every declared range.  Raises PythonUnfit."""
    pins = (_read_pin(project, file) for file in (".python-version", "runtime.txt", "Pipfile"))
    pinned = [pin for pin in pins if pin.specifier][:1]
    ranges = pinned + [declared for declared in _read_ranges(project) if declared.specifier]
    for version_range in ranges:
        try:
            SpecifierSet(version_range.specifier)
        except InvalidSpecifier:
            raise PythonUnfit(
                f"{version_range.source} asks for Python {version_range.specifier!r}, which is no range of versions."
                '\nWrite one like ">=3.12", and commit.'
            ) from None
    combined = PythonRange(
        ",".join(
            dict.fromkeys(
                str(clause) for declared in ranges for clause in sorted(SpecifierSet(declared.specifier), key=str)
            )
        ),
        " and ".join(dict.fromkeys(declared.source for declared in ranges)),
    )
    if not combined.list_minors():
        demands = ", and ".join(f"{declared.source} asks for {declared.specifier}" for declared in ranges)
        raise PythonUnfit(
            f"no Python from 3.{_MINORS[0]} on fits: {demands}.\n"
            "Name a version that all of these files allow, and commit."
        )
    return combined


def _read_pin(project: ProjectFiles, file: str) -> PythonRange:
    owner = project if project.has_file(file) else project.root
    if file == "Pipfile":
        is_used = find_lock_files(project)[:1] in ([], ["Pipfile.lock"])
        requires = find_nested_table(owner.read_toml(file), "requires") if is_used else {}
        words = [str(requires.get("python_full_version") or requires.get("python_version", ""))]
    else:
        words = re.sub(r"#.*", "", owner.read_text(file)).split()
    word = next(iter(words), "")
    source = owner.path_from_root(file)
    if match := _VERSION.fullmatch(word):
        return PythonRange(f"=={match[1]}{'' if match[1].count('.') == 2 else '.*'}", source)
    if word.startswith((">", "<", "=", "~")):
        return PythonRange(word, source)
    if _OTHER_KIND.fullmatch(word) or (word and file != ".python-version"):
        raise PythonUnfit(
            f"{source} asks for {word!r}, but Flightmode installs only final releases of CPython.\n"
            "Write a version like 3.13 there, and commit."
        )
    # pyenv also writes `system` here, or the name of a virtual environment.
    return PythonRange()


def _read_ranges(project: ProjectFiles) -> list[PythonRange]:
    ranges = []
    for directory in list_members(project.root):
        member = ProjectFiles(project.files, directory)
        document = member.read_toml("pyproject.toml")
        source = member.path_from_root("pyproject.toml")
        standard = find_nested_table(document, "project").get("requires-python", "")
        poetry = find_nested_table(document, "tool", "poetry", "dependencies").get("python", "")
        if find_lock_files(project)[:1] == ["poetry.lock"]:
            # Poetry takes its own notation there too, and `poetry init` writes it.
            standard = convert_poetry_range(str(standard))
        ranges += [PythonRange(str(standard).strip(), source)]
        ranges += [PythonRange(convert_poetry_range(str(poetry)), source)]
    for lock in find_lock_files(project)[:1]:
        if lock in ("uv.lock", "pylock.toml"):
            ranges += [PythonRange(project.root.read_toml(lock).get("requires-python", ""), lock)]
    return ranges


def convert_poetry_range(constraint: str) -> str:
    """Return Poetry's `^3.12`, `~3.12` or `3.11.* || 3.12.*` as a standard range."""
    if "|" in constraint:
        choices = (PythonRange(convert_poetry_range(choice)) for choice in re.split(r"\|+", constraint))
        minors = {minor for choice in choices for minor in choice.list_minors()}
        return ",".join(f"!=3.{minor}.*" for minor in _MINORS if minor not in minors)
    parts = []
    for sign, version in re.findall(r"([<>=!~^]*)\s*([^\s,<>=!~^]+)", constraint):
        numbers = version.split(".")
        if sign in ("^", "~"):
            parts += [f">={version}", f"=={'.'.join(numbers[: 1 if sign == '^' else 2])}.*"]
        elif sign in ("", "=") and version != "*":
            # To Poetry, `3.12` is 3.12.0.  It installs nothing for another patch version.
            parts += [f"=={version}"]
        elif version != "*":
            parts += [sign + version]
    return ",".join(parts)
