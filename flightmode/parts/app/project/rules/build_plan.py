"""Decides how a project is built, or says what stops its build."""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any, Final

from packaging.specifiers import SpecifierSet
from packaging.utils import canonicalize_name

from flightmode.errors import LockStale, ProjectUnfit
from flightmode.parts.app.project.rules import requirements
from flightmode.parts.app.project.rules.choose_dependency_file import find_package_list, list_packages, refuse_malformed
from flightmode.parts.app.project.rules.committed_files import ProjectFiles, find_nested_table
from flightmode.parts.app.project.rules.lock_files import LOCK_FILES, read_versions
from flightmode.parts.app.project.rules.python_ranking import SurveyInputs, read_survey_inputs
from flightmode.parts.app.project.rules.python_version import PythonRange, choose_python
from flightmode.parts.app.project.rules.stale_locks import find_unmet_requirements, has_old_pdm_hash, refuse_stale_lock
from flightmode.shell_template import sh

_FROM_GIT: Final = re.compile(r"""git\+\w+://|\b(git|vcs)["']?\s*[=:]\s*["'{]|type = "git\"""")
_DEBIAN_PYTHONS: Final = ("3.11.2", "3.13.5")
_OTHER_LOCK: Final = re.compile(r"requirements\.lock|pylock\.(?!dev|test|doc)[^./]+\.toml")


class PackageInstaller(StrEnum):
    """The program that installs the packages."""

    UV_SYNC = "uv sync"
    UV_PIP = "uv pip"
    POETRY = "poetry"
    PDM = "pdm"
    PIPENV = "pipenv"


@dataclass(frozen=True, slots=True)
class BuildPlan:
    """What a machine needs to know to install a release's packages.  It travels in the archive."""

    package_list: str
    """The file that lists the packages."""
    python: PythonRange
    installer: PackageInstaller
    directory: str = "."
    """The project's directory in the release."""
    is_package: bool = False
    """Whether Poetry can install the project itself."""
    is_dynamic: bool = False
    """Whether only a build backend knows the dependencies, so that uv must judge its lock."""
    needs_git: bool = False
    expected: tuple[str, ...] = ()
    """Requirements that the installed packages must meet.  pylock.toml does not record extras."""
    additions: tuple[str, ...] = ()
    """Requirements that are installed afterwards, and may change nothing that is installed."""
    locked: tuple[str, ...] = ()
    """The lock's versions in all groups, which the additions must keep to."""
    uv_version: str = ""
    """The project's `required-version`.  Any other uv refuses to work in its directory."""
    has_old_hash: bool = False
    """Whether pdm.lock is fresh by a hash that today's PDM does not know."""
    survey: SurveyInputs = field(default_factory=SurveyInputs)
    needs_old_setuptools: bool = False
    """Whether a package's setup.py imports `pkg_resources`.  Only a build finds that out."""


def plan_build(project: ProjectFiles, python_packages: Sequence[str] = ()) -> BuildPlan:
    """Return the plan.  Raises ProjectUnfit, or a subclass, if the files show that the build can't succeed."""
    file = find_package_list(project)
    list_packages(project)  # Raises if the file is malformed.
    with refuse_malformed(file):
        plan = BuildPlan(
            file,
            choose_python(project),
            _choose_installer(project, file),
            project.directory,
            is_package=_is_poetry_package(project),
            is_dynamic="dependencies" in _read_pyproject_table(project, "project").get("dynamic", ()),
            needs_git=bool(_FROM_GIT.search("\n".join([*_read_package_list(project, file), *python_packages]))),
            additions=tuple(python_packages),
            uv_version=_read_uv_version(project.root),
            survey=read_survey_inputs(project, file),
        )
        if file in LOCK_FILES:
            return _apply_lock(project, plan)
        _refuse_unused_lock(project, file)
        return plan


def is_default_plan(plan: BuildPlan) -> bool:
    """Say whether the build of an archive without a plan would install the same."""
    return (
        plan.package_list in ("uv.lock", "requirements.txt", "pyproject.toml")
        and plan.installer is not PackageInstaller.POETRY
        and plan.directory == "."
        and all(version in SpecifierSet(plan.python.specifier) for version in _DEBIAN_PYTHONS)
    )


def _read_uv_version(root: ProjectFiles) -> str:
    """Return uv's `required-version` as a range.  Raises ValueError if it is invalid."""
    table = root.read_toml("uv.toml") if root.has_file("uv.toml") else _read_pyproject_table(root, "tool", "uv")
    required = table.get("required-version", "").strip()
    return str(SpecifierSet(f"=={required}" if required[:1].isdigit() else required))


def _choose_installer(project: ProjectFiles, file: str) -> PackageInstaller:
    if file == "pyproject.toml" and _read_pyproject_table(project, "tool", "poetry", "dependencies"):
        return PackageInstaller.POETRY
    return {
        "uv.lock": PackageInstaller.UV_SYNC,
        "pyproject.toml": PackageInstaller.UV_SYNC,
        "poetry.lock": PackageInstaller.POETRY,
        "pdm.lock": PackageInstaller.PDM,
        "Pipfile.lock": PackageInstaller.PIPENV,
        "Pipfile": PackageInstaller.PIPENV,
    }.get(file, PackageInstaller.UV_PIP)


def _is_poetry_package(project: ProjectFiles) -> bool:
    """Poetry fails on a project without a module of its own name, which many applications are."""
    poetry = _read_pyproject_table(project, "tool", "poetry")
    name = _read_pyproject_table(project, "project").get("name") or poetry.get("name", "")
    module = canonicalize_name(name).replace("-", "_")
    places = tuple(f"{top}{module}{end}" for top in ("", "src/") for end in ("/", ".py"))
    has_code = "packages" in poetry or any(path.startswith(places) for path in project.list_paths())
    readme = _read_pyproject_table(project, "project").get("readme") or poetry.get("readme")
    lacks_readme = isinstance(readme, str) and not project.has_file(readme)
    return has_code and not lacks_readme and poetry.get("package-mode") is not False


def _read_pyproject_table(project: ProjectFiles, *keys: str) -> dict[str, Any]:
    return find_nested_table(project.read_toml("pyproject.toml"), *keys)


def _read_package_list(project: ProjectFiles, file: str) -> list[str]:
    if file.endswith(".txt"):
        return requirements.read_lines(project, file)
    return [project.read_text(file), project.root.read_text(file)]


def _apply_lock(project: ProjectFiles, plan: BuildPlan) -> BuildPlan:
    """Check the lock against the other lists of packages, and add to the plan what only these lists ask for."""
    refuse_stale_lock(project, plan.python)
    lock = plan.package_list
    additions = list(plan.additions)
    expected = []
    versions = read_versions(project, lock)
    added = requirements.parse_requirements(additions)
    known = [requirement for requirement in added if canonicalize_name(requirement.name) in versions]
    if unmet := find_unmet_requirements(known, versions, plan.python):
        raise ProjectUnfit(
            f"`app.python_packages` would change {lock}: {unmet[0]}.\n"
            "Name the package without a version in flightmode.toml, or change the lock."
        )
    if lock != "uv.lock" and (file := requirements.find_requirements_file(project)):
        # This file may have been exported with groups that the lock's tool leaves out.
        listed = requirements.parse_requirements(requirements.read_lines(project, file))
        additions += [str(requirement) for requirement in listed if requirement.specifier]
    if lock == "pdm.lock":
        plan = replace(plan, has_old_hash=has_old_pdm_hash(project.root))
    if lock == "pylock.toml":
        expected = [str(requirement) for requirement in requirements.read_dependencies(project) if not requirement.url]
    locked = plan.survey.pins if additions else ()
    return replace(plan, expected=tuple(expected), additions=tuple(additions), locked=locked)


def _refuse_unused_lock(project: ProjectFiles, file: str) -> None:
    """Raise LockStale for the lock of Rye or pip-tools, or a named pylock, that nothing reads."""

    def list_wanted(path: str) -> set[str]:
        lines = requirements.read_lines(project, path) if path.endswith((".txt", ".lock")) else ()
        listed = requirements.parse_requirements(lines)
        return {f"{canonicalize_name(requirement.name)}{requirement.specifier}" for requirement in listed}

    for lock in filter(_OTHER_LOCK.fullmatch, project.list_paths()):
        if lock.endswith(".toml") and not file.endswith(".txt"):
            remedy = "Rename the lock for production to pylock.toml"
        elif not list_wanted(lock) <= list_wanted(file):
            remedy = f"Write `-r {lock}` into requirements.txt"
        else:
            continue
        text = f"{lock} would be ignored, because the packages come from {file}."
        raise LockStale(f"{text}\n{remedy}, or remove it. Then commit.", hint=sh(t"git log -3 {lock}"))
