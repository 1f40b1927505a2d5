"""The `ReleaseBuilder` for source code: each machine gets the archive, and installs its Python and packages."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import try_on_each
from flightmode.parts.app.machines.state import Problem, Problems
from flightmode.parts.app.machines.steps import FreeDiskSpace
from flightmode.parts.app.project.rules.build_failures import FailureExplanation, explain_build
from flightmode.parts.app.release.archive import read_plan
from flightmode.parts.app.release.check.check_release import check_release
from flightmode.parts.app.release.check.rules.finding import AdmitEntrypoint, ReleaseFinding
from flightmode.parts.app.release.source.choose_python import PythonChoice
from flightmode.parts.app.release.source.steps import Build


@dataclass(frozen=True, slots=True)
class SourceBuilder:
    """One release from source code, on machines that are locked."""

    machines: DeployMachines
    release: str
    archive: bytes = field(repr=False)

    async def build(self, names: Sequence[str]) -> Problems:
        machines = self.machines
        problems: Problems = await try_on_each(names, self._send_archive)
        if problems:
            return problems
        if plan := read_plan(self.archive):
            problems = await PythonChoice(machines, names, self.release).build_by_plan(plan)
        else:
            problems = await try_on_each(names, lambda name: machines.try_step(name, Build(self.release)))
        for name in names:
            machines.report(f"{name}: {'the build has failed' if name in problems else 'built'}")
        return problems

    async def _send_archive(self, name: str) -> Problem | None:
        machines = self.machines
        machines.report(f"{name}: building {self.release}")
        keep = (*machines.record.history, self.release)
        if problem := await machines.try_step(name, FreeDiskSpace(keep, len(self.archive))):
            return problem
        return await machines.send_archive(name, self.release, self.archive)

    async def check(self, names: Sequence[str], admit: AdmitEntrypoint | None = None) -> list[ReleaseFinding]:
        return await check_release(self.machines, names, self.release)

    async def check_failed_build(self, problems: Problems) -> list[ReleaseFinding]:
        """`app.build` often loads the application, and then names only the first variable that it lacks."""
        crashed = [name for name, problem in problems.items() if "\nTraceback" in f"\n{problem.text}"]
        if not crashed:
            return []
        self.machines.report(f"checking the settings of {self.release}")
        return [finding for finding in await self.check(crashed) if finding.is_sure or finding.explains_crash]

    def explain_failed_build(self, output: str) -> FailureExplanation:
        plan = read_plan(self.archive)
        return explain_build(output, plan.package_list) if plan else explain_build(output)

    def advise_on_failure(self, output: str) -> list[str]:
        return []
