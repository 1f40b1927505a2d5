"""Chooses one Python for all machines, and builds the release with it.  A `minor` is the N of Python 3.N.

The first of these that the project allows is used:
  1. the Python with which another machine has built this release;
  2. that of the running release, where the staging site prefers production's;
  3. the best by the packages' wheels (`WheelSurvey.rank_minors`).
The choice is stored nowhere but in each release's `.venv`.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from flightmode.errors import DeployUnfinished, FlightmodeError
from flightmode.operations.local.progress_events import Caution
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import failure_output, run_on_each, try_on_each
from flightmode.parts.app.machines.state import Problem, Problems
from flightmode.parts.app.project.rules import build_failures
from flightmode.parts.app.project.rules.build_failures import NO_PYTHON
from flightmode.parts.app.project.rules.build_plan import BuildPlan
from flightmode.parts.app.project.rules.python_ranking import SURVEYED, WheelSurvey
from flightmode.parts.app.release.source.steps import (
    PYTHON_PLACES,
    Build,
    InstallBuildTools,
    ListPythons,
    ReadWheelSurvey,
    RequireBuildTools,
    SurveyWheels,
)
from flightmode.store import codec


@dataclass(slots=True)
class PythonChoice:
    """The attempts of one build, on the machines in `names`, which are locked and have the archive."""

    machines: DeployMachines
    names: Sequence[str]
    release: str
    _minors: dict[str, dict[str, int]] = field(default_factory=dict)
    """For each place that `ListPythons` names, the Python on each machine."""
    _survey: WheelSurvey | None = None
    _failed_downloads: dict[int, Problems] = field(default_factory=dict)

    async def build_by_plan(self, plan: BuildPlan) -> Problems:
        """Choose the Python, and build.  If the packages fail with it everywhere, try another one."""
        allowed = plan.python.list_minors()
        minor = allowed[0] if len(allowed) == 1 else await self._find_kept_minor(allowed)
        if minor is None:
            minor, problems = await self._build_with_best(plan, await self._rank_minors(plan, allowed))
            if self._may_all_depend_on_python(problems):
                minor, problems = await self._try_debians(plan, minor) or (minor, problems)
        else:
            self._warn_of_changes(minor)
            problems = await try_on_each(self.names, lambda name: self._build_with_kept(name, plan, minor))
            if "release" not in self._minors and self._may_all_depend_on_python(problems):
                newer = await self._rank_minors(plan, [other for other in allowed if other > minor])
                if newer and minor in (await self._ask_uv(plan)).unfit:
                    self.machines.report(Caution(f"The packages no longer fit Python 3.{minor}."))
                    minor, problems = await self._build_with_best(plan, newer)
        return {name: await self._add_python_advice(plan, minor, problem) for name, problem in problems.items()}

    def _may_all_depend_on_python(self, problems: Problems) -> bool:
        """Whether the build has failed on every machine, in a way that another Python may avoid."""
        return all(name in problems and build_failures.may_depend_on_python(problems[name].text) for name in self.names)

    async def _find_kept_minor(self, allowed: Sequence[int]) -> int | None:
        """Return the Python of this release, or else that of the running one.  The staging site follows production."""
        machines = self.machines
        answers = await run_on_each(machines.links, lambda name: machines.run_step(name, ListPythons(self.release)))
        for name, result in answers.items():
            if result.status != 0:
                raise DeployUnfinished(f"{name} can't be inspected:\n{failure_output(result)}")
            for place, minor in re.findall(r"(?m)^(\w+) .*/python3\.(\d\d?)$", result.out):
                if place != "release" or self.release in machines.seen[name].built:
                    self._minors.setdefault(place, {})[name] = int(minor)
        for place in PYTHON_PLACES:
            minors = {name: minor for name, minor in self._minors.get(place, {}).items() if minor in allowed}
            if minors:
                return self._choose_among_machines(minors)
        return None

    def _choose_among_machines(self, minors: Mapping[str, int]) -> int:
        """Return the Python to follow.  Machines differ if one has missed a deploy, or had to take Debian's."""
        machines = self.machines

        def rank(name: str) -> tuple[bool, bool, bool, int]:
            is_behind = machines.seen[name].current != machines.record.good
            return not machines.is_node(name), is_behind, self._is_debians(name, minors[name]), minors[name]

        return minors[min(minors, key=rank)]

    def _warn_of_changes(self, minor: int) -> None:
        """Warn of each machine that follows the others, and so leaves a Python that the project may still allow."""
        for name, own in self._minors.get("own", {}).items():
            if name in self.names and own != minor:
                text = f"{name} goes from Python 3.{own} to 3.{minor}, which the application has elsewhere."
                self.machines.report(Caution(f"{text} To choose one, name it in .python-version."))

    @property
    def _debian_minors(self) -> Mapping[str, int]:
        return self._minors.get("debian", {})

    def _is_debians(self, name: str, minor: int) -> bool:
        return self._debian_minors.get(name) == minor

    async def _build_with_kept(self, name: str, plan: BuildPlan, minor: int | None) -> Problem | None:
        """Build with the Python of the others.  A new machine that can't download it takes its own."""
        problem = await self._build_on(name, plan, minor)
        own = self._debian_minors.get(name)
        if problem is None or NO_PYTHON not in problem.text or own == minor or own not in plan.python.list_minors():
            return problem
        text = f"{name} can't download the application's Python 3.{minor}, and takes its own 3.{own}."
        self.machines.report(Caution(f"{text} Check `app.python_mirror`. The next release tries again."))
        return await self._build_on(name, plan, own)

    async def _build_with_best(self, plan: BuildPlan, ranked: Sequence[int]) -> tuple[int | None, Problems]:
        """Build with the first Python that all machines can get."""
        for minor in ranked:
            self.machines.report(f"Taking Python 3.{minor}, by the packages' wheels. Once it serves, deploys keep it.")
            problems = await self._build_on_all(plan, minor)
            lacking = [name for name, problem in problems.items() if NO_PYTHON in problem.text]
            if not lacking:
                return minor, problems
            self._failed_downloads[minor] = problems
            self.machines.report(f"{' and '.join(lacking)} can't download Python 3.{minor}: see `app.python_mirror`.")
        own = {self._debian_minors.get(name, 0) for name in self.names}
        if ranked and own <= {*(await self._ask_uv(plan)).unfit}:
            return None, self._failed_downloads[ranked[0]]
        default = min(own.intersection(plan.python.list_minors()), default=plan.python.choose_minor())
        self.machines.report(f"No Python was found by the packages' wheels, so the build tries 3.{default}.")
        return default, await try_on_each(self.names, lambda name: self._build_with_kept(name, plan, default))

    async def _try_debians(self, plan: BuildPlan, failed: int | None) -> tuple[int, Problems] | None:
        """Return a build with Debian's Python, if that gets past the packages.

        Wheels don't tell where a source compiles.  And uv ignores a package's upper limit, which pip and Poetry obey.
        """
        own = {*self._debian_minors.values()} - {failed, *(await self._ask_uv(plan)).unfit}
        minor = min(own.intersection(plan.python.list_minors()), default=None)
        if not failed or not minor:
            return None
        self.machines.report(f"The packages have failed with Python 3.{failed}, so the build tries Debian's 3.{minor}.")
        problems = await self._build_on_all(plan, minor)
        outputs = [problem.text for problem in problems.values()]
        if any(NO_PYTHON in output or build_failures.may_depend_on_python(output) for output in outputs):
            self.machines.report(f"That failed too. The error below is that of 3.{failed}. The log has the last build.")
            return None
        return minor, problems

    async def _build_on_all(self, plan: BuildPlan, minor: int) -> Problems:
        return await try_on_each(self.names, lambda name: self._build_on(name, plan, minor))

    async def _build_on(self, name: str, plan: BuildPlan, minor: int | None) -> Problem | None:
        if minor and (plan.python.specifier or not self._is_debians(name, minor)):
            plan = replace(plan, python=plan.python.narrow_to(minor))
        return await self._run_installer(name, Build, plan)

    async def _run_installer(self, name: str, kind: type[Build | SurveyWheels], plan: BuildPlan) -> Problem | None:
        """Run a step, and repeat it with what a package needs to compile.  Most projects never need that."""
        machines = self.machines
        has_tools = False
        while problem := await machines.try_step(name, kind(self.release, plan)):
            if build_failures.needs_old_setuptools(problem.text) and not plan.needs_old_setuptools:
                plan = replace(plan, needs_old_setuptools=True)
            elif build_failures.needs_build_tools(problem.text) and not has_tools and await self._add_build_tools(name):
                has_tools = True
            else:
                break
        return problem

    async def _add_build_tools(self, name: str) -> bool:
        """Install compilers and headers, and return whether the machine has got something that it lacked."""
        machines = self.machines
        if await machines.try_step(name, RequireBuildTools()) is None:
            return False
        machines.report(f"{name}: a package must be compiled, so installing compilers and headers")
        if problem := await machines.try_step(name, InstallBuildTools()):
            machines.report(Caution(f"{name}: apt could not install them: {problem.text.splitlines()[-1]}"))
        return problem is None

    async def _rank_minors(self, plan: BuildPlan, allowed: Sequence[int]) -> list[int]:
        at_hand = self._debian_minors.values()
        return (await self._ask_uv(plan)).rank_minors(allowed, plan.survey.pinned, at_hand)

    async def _ask_uv(self, plan: BuildPlan) -> WheelSurvey:
        """Return which Pythons have wheels.  uv is asked once, on one machine.

        If that fails, the survey is empty, or lacks the sources that did not build.
        """
        if self._survey is None:
            machines = self.machines
            self._survey = WheelSurvey()
            name = max(self.names, key=machines.is_node)
            problem = await self._run_installer(name, SurveyWheels, plan)
            if problem is None or build_failures.may_depend_on_python(problem.text):
                result = await machines.run_step(name, ReadWheelSurvey())
                try:
                    self._survey = codec.from_data(WheelSurvey, json.loads(result.out))
                except ValueError, FlightmodeError:
                    problem = problem or Problem(failure_output(result))
            if problem:
                cause = build_failures.explain_build(problem.text, plan.package_list).cause
                which = " for all packages" if self._survey.resolved else ""
                machines.report(f"{name}: uv could not say{which} which Pythons have wheels: {cause}")
        return self._survey

    async def _add_python_advice(self, plan: BuildPlan, minor: int | None, problem: Problem) -> Problem:
        """Add a line for `explain_build`, if another Python would not have this problem."""
        output = problem.text
        if minor is None or not build_failures.may_depend_on_python(output):
            return problem
        survey = await self._ask_uv(plan)
        allowed = plan.python.list_minors()
        failed = {package for package in survey.list_lacking(minor) if build_failures.has_failed_on(output, package)}
        ranked = sorted(await self._rank_minors(plan, SURVEYED), key=lambda other: other not in allowed)
        better = [other for other in ranked if failed.isdisjoint(survey.list_lacking(other))]
        if not better or not (failed or minor in survey.unfit):
            return problem
        if better[0] in self._failed_downloads:
            return Problem(f"{output}\n{NO_PYTHON} ==3.{better[0]}.* (its packages)")
        return Problem(f"{output}\n{build_failures.FITS_PYTHON} 3.{better[0]}, but not 3.{minor}")
