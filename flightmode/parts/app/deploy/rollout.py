"""Carries out the steps of `deploy_rules.py`, until all machines have the release or have gone back."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from flightmode.config.derived.derived_values import describe_machines, login_of
from flightmode.errors import (
    BuildFailed,
    DeployUnfinished,
    FlightmodeError,
    HostUnreachable,
    MigrationFailed,
    ReleaseMisconfigured,
    ReleaseUnhealthy,
)
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.image_release import ImageRelease
from flightmode.operations.local.logins import format_ssh_arguments
from flightmode.operations.local.progress_events import Caution
from flightmode.parts.app.deploy.drains import DeployTraffic, hurry_entries
from flightmode.parts.app.deploy.rules import next_step
from flightmode.parts.app.deploy.rules.next_step import (
    DeployFailure,
    DeployInputs,
    DeployProgress,
    DeployStep,
    DeployStepKind,
)
from flightmode.parts.app.deploy.steps import Migrate, StopApplication, Switch
from flightmode.parts.app.machines import steps
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import run_on_each, try_on_each
from flightmode.parts.app.machines.state import AssetProblem, Problem, Problems
from flightmode.parts.app.machines.trusted_digests import compute_digest
from flightmode.parts.app.project.rules import build_failures
from flightmode.parts.app.release.archive import list_paths, read_image, read_plan
from flightmode.parts.app.release.check.check_release import check_release, parse_asset_finding, read_running_faults
from flightmode.parts.app.release.check.rules.image_findings import advise_on_failure
from flightmode.parts.app.release.check.rules.named_variables import advise_on_named_variables
from flightmode.parts.app.release.check.rules.release_findings import ReleaseFinding, has_new_fault
from flightmode.parts.app.release.image.builder import ImageBuilder, ReadChunk
from flightmode.parts.app.release.source.builder import ReleaseBuilder
from flightmode.parts.app.release.static.distribute import StaticFiles
from flightmode.parts.app.workers.steps import PauseWorkers, ResumeWorkers
from flightmode.shell_template import sh

CHECK_S: Final = 10.0
"""How long an application that runs already may take to answer."""
_BUILD_NEWS_S: Final = 60.0
_SHOWN_LINES: Final = 20
_READ_STATE_AFTER: Final = (
    *(DeployStepKind.MIGRATE, DeployStepKind.PAUSE, DeployStepKind.SWITCH, DeployStepKind.RESUME),
    *(DeployStepKind.DRAIN, DeployStepKind.JUDGE),
)
"""The first four change a machine, and a machine may be lost while the others wait.  A build reads it itself."""
_RUN_APPLICATION: Final = (DeployStepKind.BUILD, DeployStepKind.MIGRATE, DeployStepKind.SWITCH, DeployStepKind.CHECK)
"""The steps whose output may be an error of the application."""

Judge = Callable[[Sequence[str], Sequence[str]], Awaitable[str]]
"""Takes the changed machines and the others.  Returns why the change must be undone, or an empty text."""


@dataclass(slots=True)
class DeployRollout:
    """One deploy, rollback or catch-up, on machines that are locked."""

    machines: DeployMachines
    traffic: DeployTraffic
    archive: bytes | None = None
    """The release's source.  None: a machine that has the release sends it."""
    digest: str = ""
    """That of a new release's archive, for the record."""
    read_chunk: ReadChunk | None = None
    """For an image.  What it lacks, a machine sends."""
    progress: DeployProgress = field(default_factory=DeployProgress)
    has_migrated: bool = False
    stops_at_findings: bool = False
    warnings: list[str] = field(default_factory=list)
    """The findings that have not stopped it."""
    judge: Judge | None = None
    """Needed for `DeployInputs.judges`."""
    _is_new: bool = False
    """Whether the caller has brought the source."""
    _crash_findings: list[ReleaseFinding] = field(default_factory=list)
    """The findings with which the error of a failed build, migration or start ends."""
    _running_faults: frozenset[str] = frozenset()
    """The definite faults of the release that is replaced.  They stop nothing."""
    _judges_assets: bool = False
    """Whether the check page's stylesheets and scripts matter.  They don't for a rollback or a catch-up."""
    _image: ImageRelease | None = None
    """What the archive describes, if it is at hand and is that of an image."""

    async def roll_out(self, release: str, inputs: DeployInputs, *, is_rollback: bool = False) -> None:
        """Give all machines the release, or take them back at the first failure.

        Raises BuildFailed, ReleaseMisconfigured, MigrationFailed or ReleaseUnhealthy after they have gone back.
        """
        machines = self.machines
        await self._begin(release, is_rollback=is_rollback, is_catch_up=inputs.is_catch_up)
        self._judges_assets = inputs.asks and not is_rollback
        while True:
            step = next_step.next_step(machines.record, machines.present, inputs, self.progress)
            if step.kind is DeployStepKind.END:
                break
            problems = await self._run_step(step)
            self._remember(step, problems)
            if step.kind is DeployStepKind.BUILD and inputs.asks and not is_rollback:
                await self._ask_failed_build(release, problems)
            if problems or step.kind in _READ_STATE_AFTER:
                await machines.read_state()
        await self._end(release)

    async def _run_step(self, step: DeployStep) -> Problems:
        """Carry out one step.  The cases are in the order of a deploy."""
        names = step.machines
        release = step.release
        match step.kind:
            # First, while customers still get the old release:
            case DeployStepKind.BUILD:
                return await self._build(names, release)
            case DeployStepKind.SHARE:
                return await self._share_static_files(release)
            case DeployStepKind.ASK:
                return await self._check_settings(names, release)
            case DeployStepKind.MIGRATE:
                return await try_on_each(names, lambda name: self._migrate(name, release))
            case DeployStepKind.CHECK:
                return await try_on_each(names, lambda name: self._check_health(name, release))
            # Then for one machine after another.  After a failure, these also take the machines back.
            case DeployStepKind.DRAIN:
                await run_on_each(names, self._drain)
            case DeployStepKind.PAUSE:
                return await try_on_each(names, self._pause_workers)
            case DeployStepKind.SWITCH:
                return await try_on_each(names, lambda name: self._switch_release(name, release, step.keeps_paused))
            case DeployStepKind.RESUME:
                await run_on_each(names, self._resume_workers)
            case DeployStepKind.UNDRAIN:
                return await try_on_each(names, self._undrain)
            # Once, before the second machine is drained:
            case DeployStepKind.JUDGE:
                return await self._judge_by_customers(names)
            # Last, for the machines that were left out:
            case DeployStepKind.HOLD:
                await run_on_each(names, self.traffic.drain_skipped_machine)
        return {}

    async def _begin(self, release: str, *, is_rollback: bool, is_catch_up: bool) -> None:
        machines = self.machines
        self._is_new = self.archive is not None
        self._image = None if self.archive is None else read_image(self.archive)
        record = machines.record
        if self.digest:
            record = replace(record, digests={**record.digests, release: self.digest})
        digest = record.digests.get(release, "")
        other_builds = await self._find_other_builds(release, digest)
        # Without the source, nothing is changed, and the record must not say that a change has begun.
        if other_builds or any(release not in machine.built for machine in machines.present):
            await self._fetch_archive(release, digest)
        await self._forget_builds(release, other_builds)
        begun = next_step.begin_deploy(record, release, is_rollback=is_rollback)
        await machines.save_record(begun, begins_change=begun != record and not is_catch_up)

    async def _find_other_builds(self, release: str, digest: str) -> list[str]:
        """Return the machines that have built another archive under this name, before they missed its deploy."""
        if not digest:
            return []
        on_machines = await self.machines.read_archive_digests(release)
        return [name for name in self.machines.present_names if on_machines.get(name, "") not in ("", digest)]

    async def _forget_builds(self, release: str, names: Sequence[str]) -> None:
        """Make these machines build the release again.  Raises DeployUnfinished if one runs its build."""
        machines = self.machines
        for name in names:
            if machines.seen[name].current == release:
                text = f"{name} runs another archive under the name {release}. Deploy a new commit."
                raise DeployUnfinished(text, hint="flightmode deploy --help")
            machines.report(Caution(f"{name} has built another archive as {release}, and must build it again."))
            await machines.try_step(name, steps.ForgetBuild(release))
            await machines.read_state()
            if release in machines.seen[name].built:
                raise DeployUnfinished(f"{name} can't remove its build of {release}")

    def _remember(self, step: DeployStep, problems: Problems) -> None:
        had_failed = self.progress.failure is not None
        self.progress = next_step.record_step_result(self.progress, step, problems)
        failure = self.progress.failure
        if failure and not had_failed and self.progress.switched:
            why = failure.problem.text.partition("\n")[0]
            self.machines.report(Caution(f"{failure.machine}: {self._describe_failure(failure)}: {why}"))

    async def _end(self, release: str) -> None:
        machines = self.machines
        failure = self.progress.failure
        error = None if failure is None else self._build_error(failure, release)
        last = next_step.end_deploy(machines.record, machines.present, self.progress)
        if error is None:
            await run_on_each(machines.present_names, lambda name: self._prune_releases(name, last))
        await self._save_last_record(last)
        if error is not None:
            raise error

    def _describe_failure(self, failure: DeployFailure) -> str:
        record = self.machines.record
        if isinstance(failure.problem, AssetProblem):
            return f"{record.target} lacks files"
        if failure.kind is DeployStepKind.PAUSE:
            return "the workers could not be paused"
        if failure.kind is not DeployStepKind.JUDGE:
            return f"{record.target} is not healthy"
        return f"{record.target} {'does no better' if record.is_rollback else 'fails'} for customers"

    async def _save_last_record(self, last: DeployRecord) -> None:
        """Save the record that ends the run.

        A rollback that all machines have passed fails here only if none records it.  One copy of the
        record ends it.  So the user, who would repeat it, would go back one more release.
        """
        has_rolled_back = self.machines.record.is_rollback and self.progress.failure is None
        abandoned = self.machines.record.good
        saved = list[str]()
        try:
            await self.machines.save_record(last, saved.append)
        except (HostUnreachable, DeployUnfinished) as failure:
            if not has_rolled_back:
                raise
            if not saved:
                text = (
                    f"the machines went back to {last.good}, but none has confirmed its record. So a failed deploy may "
                    f"return to {abandoned}. Remove the cause. "
                    "Repeat the rollback only if `flightmode provision` says so"
                )
                raise DeployUnfinished(f"{text}.\nCause: {failure.message}", hint="flightmode provision") from None
            text = f"The rollback to {last.good} is done, so don't repeat it. But a machine has failed afterwards"
            self.machines.report(Caution(f"{text}: see `flightmode status`.\nCause: {failure.message}"))

    async def _build(self, names: Sequence[str], release: str) -> Problems:
        await self._fetch_archive(release, self.machines.record.digests.get(release, ""))
        assert self.archive is not None
        reporter = asyncio.create_task(self._report_long_build(names[0]))
        try:
            if image := self._image:
                problems = await ImageBuilder(self.machines, names, release, image, self.read_chunk).build(self.archive)
            else:
                problems = await ReleaseBuilder(self.machines, names, release).build(self.archive)
        finally:
            reporter.cancel()
        if problems:
            return problems
        # Otherwise the next step would be the same build, for ever.
        await self.machines.read_state()
        unlisted = Problem("the build has succeeded, but the machine does not list the release")
        return {name: unlisted for name in names if release not in self.machines.seen[name].built}

    async def _report_long_build(self, name: str) -> None:
        for count in itertools.count(1):
            await asyncio.sleep(_BUILD_NEWS_S)
            where = f". To see its output: {self._suggest_log_command(name)}" if count == 1 else ""
            self.machines.report(f"still building after {count * _BUILD_NEWS_S:.0f} s{where}")

    async def _ask_failed_build(self, release: str, problems: Problems) -> None:
        """Check the settings of a release whose build has crashed, for the error's text.

        `app.build` often loads the application, and then names only the first variable that it lacks.
        """
        if self._image:
            return
        if crashed := [name for name, problem in problems.items() if "\nTraceback" in f"\n{problem.text}"]:
            self.machines.report(f"checking the settings of {release}")
            findings = await check_release(self.machines, crashed, release)
            self._crash_findings = [finding for finding in findings if finding.is_sure or finding.explains_crash]

    async def _share_static_files(self, release: str) -> Problems:
        if self._is_new:
            await hurry_entries(self.traffic.cluster)
        return await StaticFiles(self.machines).sync_to_machines(release, is_new=self._is_new)

    async def _check_settings(self, names: Sequence[str], release: str) -> Problems:
        """Return the findings that stop the deploy, as the first machine's problem.  Warn of the others."""
        machines = self.machines
        machines.report(f"checking the settings of {release}")
        # A conductor that has taken over may lack the archive, which says whether the release is an image.
        await self._fetch_archive(release, machines.record.digests.get(release, ""))
        stopping = []
        findings = await check_release(machines, names, release, self._image)
        self._crash_findings = [finding for finding in findings if finding.explains_crash]
        if self.stops_at_findings:
            self._running_faults = await read_running_faults(machines, findings)
        for finding in findings:
            if self.stops_at_findings and has_new_fault(finding, self._running_faults):
                stopping.append(finding.format_as_item())
            else:
                machines.report(Caution(f"warning: {finding}"))
                self.warnings.append(finding.text)
        return {names[0]: Problem("\n".join(stopping))} if stopping else {}

    async def _migrate(self, name: str, release: str) -> Problem | None:
        machines = self.machines
        machines.report(f"{name}: migrating: {machines.config.app.migrate}")
        self.has_migrated = True
        return await machines.try_step(name, Migrate(release, machines.record.attempt))

    async def _check_health(self, name: str, release: str) -> Problem | None:
        machines = self.machines
        if not (current := machines.seen[name].current):
            return Problem("it has no release")
        is_steady = current == release and name not in self.progress.switched
        # An earlier run may have been killed between a switch and its verdict on the page's files.
        checks_assets = is_steady and self.stops_at_findings
        ran = await machines.run_step(name, steps.CheckHealth(CHECK_S, is_steady, checks_assets=checks_assets))
        return machines.read_check_result(name, ran) or self._check_assets(ran.out)

    async def _drain(self, name: str) -> None:
        is_going_back = self.progress.failure is not None
        await self.traffic.drain_machine(name, is_up=name in self.progress.healthy, at_any_cost=is_going_back)

    async def _pause_workers(self, name: str) -> Problem | None:
        """A failure stops a deploy, but never the way back from a bad release."""
        machines = self.machines
        machines.report(f"{name}: pausing the workers, while those of the newer release take the tasks")
        problem = await machines.try_step(name, PauseWorkers())
        if problem and (machines.record.is_rollback or self.progress.failure):
            machines.report(Caution(f"{name}: the workers can't be paused, and may discard new tasks: {problem.text}"))
            return None
        return problem

    async def _resume_workers(self, name: str) -> None:
        self.machines.report(f"{name}: resuming the workers")
        if problem := await self.machines.try_step(name, ResumeWorkers()):
            raise DeployUnfinished(f"the workers on {name} can't be resumed:\n{problem.text}")

    async def _switch_release(self, name: str, release: str, keeps_paused: bool) -> Problem | None:
        machines = self.machines
        if not release:
            machines.report(f"{name}: stopping, because it has no earlier release")
            return await machines.run_checked_step(name, StopApplication())
        machines.report(f"{name}: {'going back to' if self.progress.failure else 'starting'} {release}")
        ran = await machines.run_step(name, Switch(release, keeps_paused))
        problem = machines.read_check_result(name, ran) or self._check_assets(ran.out)
        if problem is None:
            machines.report(f"{name}: {release} is healthy")
        return problem

    def _check_assets(self, output: str) -> Problem | None:
        """Warn of the page's files that a switch has found unserved, or return them if they stop the deploy."""
        finding = parse_asset_finding(self.machines.config, output)
        if finding is None or not self._judges_assets or self.progress.failure is not None:
            return None
        if self.stops_at_findings and has_new_fault(finding, self._running_faults):
            return AssetProblem(str(finding))
        if finding.text not in self.warnings:
            self.machines.report(Caution(f"warning: {finding}"))
            self.warnings.append(finding.text)
        return None

    async def _undrain(self, name: str) -> Problem | None:
        is_up = name in self.progress.healthy and bool(self.machines.seen[name].current)
        return await self.traffic.undrain_machine(name, is_up=is_up)

    async def _judge_by_customers(self, changed: Sequence[str]) -> Problems:
        assert self.judge is not None
        others = [name for name in self.machines.present_names if name not in changed]
        objection = await self.judge(changed, others)
        return {changed[0]: Problem(objection)} if objection else {}

    async def _fetch_archive(self, release: str, digest: str) -> None:
        """Get the source from a machine, unless it is at hand.  Raises DeployUnfinished."""
        if self.archive is not None:
            return
        machines = self.machines
        lacking = [machine.name for machine in machines.present if release not in machine.built]
        holders = [name for name in machines.links if release in machines.seen[name].built]
        unproven = list[str]()
        for name in sorted(holders, key=lambda holder: not machines.is_node(holder)):
            if (archive := await machines.download_file(name, steps.SendArchive(release))) is None:
                continue
            if digest:
                is_proven = compute_digest(archive) == digest
            else:
                # An older version has deployed this release.
                is_proven = machines.is_node(name) or machines.digests.has_archive(release, archive)
            if is_proven:
                self.archive = archive
                self._image = read_image(archive)
                return
            unproven.append(name)
        text = f"no machine has the source of {release} any more."
        if unproven:
            text = (
                f"{' and '.join(lacking) or 'the cluster'} can't get {release} from {' or '.join(unproven)}. "
                "That copy may have been changed, because it does not have a known digest."
            )
        commit = release.partition("-")[0]
        option = t"--help" if commit == "image" else t"--commit {commit}"
        raise DeployUnfinished(f"{text} Deploy it from your project.", hint=sh(t"flightmode deploy {option}"))

    async def _prune_releases(self, name: str, last: DeployRecord) -> None:
        if problem := await self.machines.try_step(name, steps.PruneReleases(last.history)):
            self.machines.report(Caution(f"{name}: old releases could not be deleted: {problem.text}"))

    def _build_error(self, failure: DeployFailure, release: str) -> FlightmodeError:
        if failure.kind is DeployStepKind.ASK:
            return ReleaseMisconfigured(
                f"{release} was built, but would be broken or unsafe:\n{failure.problem.text}\n"
                "It was not migrated or started. Commit changes of the code, and run `flightmode provision` after "
                "other changes (python_packages needs none). Then deploy again.\n"
                "To deploy it as it is, add --despite-findings."
            )
        if isinstance(failure.problem, AssetProblem):
            migration = " The migration has run, and was not undone." if self.has_migrated else ""
            states = " ".join(self._describe_machines())
            return ReleaseMisconfigured(
                f"{release} has started on {failure.machine}, but its pages would be broken:\n{failure.problem.text}\n"
                f"It was stopped again. {states}{migration} Commit changes of the code, and run `flightmode provision` "
                "after other changes. Then deploy again.\n"
                "To deploy it as it is, add --despite-findings."
            )
        error_class: type[FlightmodeError]
        if failure.kind in (DeployStepKind.BUILD, DeployStepKind.SHARE):
            error_class = BuildFailed
            headline = f"{release} could not be built"
        elif failure.kind is DeployStepKind.MIGRATE:
            error_class = MigrationFailed
            headline = f"the migration of {release} has failed"
        else:
            error_class = ReleaseUnhealthy
            headline = self._describe_failure(failure)
        explanation = self._explain_failure(failure)
        output = failure.problem.text.splitlines()
        lines = [f"{headline} on {failure.machine}:"]
        if explanation:
            lines[0] += f" {explanation.cause}"
            output = output[-_SHOWN_LINES:]
        lines += [f"  | {line}" for line in output]
        lines += self._describe_machines()
        if failure.kind is not DeployStepKind.MIGRATE and self.has_migrated:
            lines.append("The migration has run, and was not undone.")
        if self._image:
            lines += advise_on_failure(self._image, self.machines.config, failure.problem.text)
        if explanation and explanation.remedy:
            lines.append(explanation.remedy)
        lines += self._advise_on_settings(failure)
        if explanation is None:
            return error_class("\n".join(lines))
        return error_class("\n".join(lines), hint=explanation.hint or self._suggest_log_command(failure.machine))

    def _advise_on_settings(self, failure: DeployFailure) -> list[str]:
        """Return the last lines of an error.  A warning of the check would be lost above the step's output."""
        if failure.kind not in _RUN_APPLICATION:
            return []
        findings = list(self._crash_findings)
        said = {line for finding in findings for line in finding.remedy}
        named = advise_on_named_variables(failure.problem.text, self.machines.config.app.environment)
        if not said.issuperset(named):
            text = "The error names a variable of flightmode.toml. After a change there, run `flightmode provision`."
            findings.append(ReleaseFinding(text, tuple(line for line in named if line not in said)))
        items = [finding.format_as_item() for finding in findings]
        return ["Its settings may be the cause (`flightmode explain FM831`):", *items] if items else []

    def _describe_machines(self) -> list[str]:
        """Return the lines that say which release each machine is left with."""
        progress = self.progress
        lines = [] if progress.switched or progress.taken_back else ["No machine was switched."]
        for machine in self.machines.present:
            ending = "."
            if machine.name in progress.taken_back and (problem := progress.problems.get(machine.name)):
                ending = f", but that fails too: {problem.text.splitlines()[0]}"
            lines.append(f"{machine.name} has {machine.current or 'no release'}{ending}")
        return lines

    def _suggest_log_command(self, name: str) -> str:
        """Return the command that prints a step's whole output."""
        config = self.machines.config
        machines = describe_machines(config)
        login = format_ssh_arguments(machines[name]["host"], machines, dict(config.provision), Path())
        sudo = [] if login_of(config, name).user == "root" else ["sudo"]
        return sh(t"ssh {login:raw} {[*sudo, 'cat', self.machines.instance.log_file]}")

    def _explain_failure(self, failure: DeployFailure) -> build_failures.FailureExplanation | None:
        if self._image and failure.kind is not DeployStepKind.MIGRATE:
            return None
        if failure.kind is DeployStepKind.MIGRATE:
            return build_failures.explain_migration(failure.problem.text, list_paths(self.archive))
        if failure.kind not in (DeployStepKind.BUILD, DeployStepKind.SHARE):
            return None
        plan = read_plan(self.archive) if self.archive else None
        return build_failures.explain_build(failure.problem.text, plan.package_list if plan else "requirements.txt")
