"""Decides how a project is built, or says what stops its build."""

from dataclasses import dataclass

from flightmode.project.files import Project
from flightmode.project.packages import find_package_list, list_packages, refuse_malformed
from flightmode.project.python_version import PythonRange, choose_python


@dataclass(frozen=True, slots=True)
class BuildPlan:
    """What a machine needs to know to install a release's packages."""

    package_list: str
    """The file that lists the packages."""
    python: PythonRange


def plan_build(project: Project, python_packages: tuple[str, ...] = ()) -> BuildPlan:
    """Raises ProjectUnfit, or one of its kinds, for whatever the files show to stop a build."""
    file = find_package_list(project)
    list_packages(project)
    with refuse_malformed(file):
        return BuildPlan(file, choose_python(project))
