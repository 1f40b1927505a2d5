"""Carries out the steps that `rules/next_step.py` chooses, until all machines have the release or have gone back."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from flightmode.errors import DeployUnfinished, HostUnreachable
from flightmode.model.app.app_paths import PRODUCTION
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.release_watch import RollbackRisk
from flightmode.operations.local.progress_events import Caution
from flightmode.parts.app.deploy.drains import DeployTraffic, hurry_entries
from flightmode.parts.app.deploy.failure_report import FailureReport, suggest_log_command, summarize_failure
from flightmode.parts.app.deploy.findings_gate import FindingsGate
from flightmode.parts.app.deploy.guarded_migration import SWITCH_HOLD_S, DeployHold, GuardedMigration, is_abandoned
from flightmode.parts.app.deploy.migration_steps import Migrate
from flightmode.parts.app.deploy.rules.interrupted_migration import MigrationStart, choose_migration_start
from flightmode.parts.app.deploy.rules.next_step import (
    DeployInputs,
    DeployProgress,
    DeployStep,
    DeployStepKind,
    begin_deploy,
    end_deploy,
    is_schema_incompatible,
    is_unstarted,
    next_step,
    record_step_result,
)
from flightmode.parts.app.deploy.steps import StopApplication, Switch
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import run_on_each, try_on_each
from flightmode.parts.app.machines.state import Problem, Problems, ServingProblem
from flightmode.parts.app.machines.steps import CheckHealth, PruneReleases
from flightmode.parts.app.migration.events import CHECK_FIRST, UNREPEATABLE, format_stop
from flightmode.parts.app.release.builder import ReleaseBuilder, choose_builder
from flightmode.parts.app.release.check.rules.finding import ReleaseFinding
from flightmode.parts.app.release.image.builder import ReadChunk
from flightmode.parts.app.release.static.distribute import StaticFiles
from flightmode.parts.app.release.stored_archives import fetch_archive, find_other_builds, forget_builds
from flightmode.parts.app.workers.steps import PauseWorkers, ResumeWorkers

CHECK_S: Final = 10.0
"""How long an application that runs already may take to answer."""
_BUILD_NEWS_S: Final = 60.0
_CHANGE_A_MACHINE: Final = (
    DeployStepKind.MIGRATE,
    DeployStepKind.SWITCH_ALL,
    DeployStepKind.PAUSE,
    DeployStepKind.SWITCH,
    DeployStepKind.RESUME,
)
"""The machines' state is read again after these steps."""
_WAIT: Final = (DeployStepKind.DRAIN, DeployStepKind.COMPARE_ERRORS, DeployStepKind.CHECK_WORKERS)
"""And after these, because a machine may be lost meanwhile."""
_CHECK_ALL_UNITS: Final = (
    DeployStepKind.SWITCH_ALL,
    DeployStepKind.CHECK_HEALTH,
    DeployStepKind.SWITCH,
    DeployStepKind.CHECK_WORKERS,
)
"""These steps also fail if the web server is healthy, and only a worker is not."""

Judge = Callable[[Sequence[str], Sequence[str]], Awaitable[str]]
"""Takes the switched machines and the others.  Returns why the switch must be undone, or an empty text."""


@dataclass(slots=True)
class DeployRollout:
    """One deploy, rollback or catch-up, on machines that are locked."""

    machines: DeployMachines
    traffic: DeployTraffic
    archive: bytes | None = None
    """The archive of a new release.  None: a machine that has built the release sends it, if it is needed."""
    digest: str = ""
    """That of a new release's archive, for the record."""
    read_chunk: ReadChunk | None = None
    """Reads what was uploaded beside the archive."""
    progress: DeployProgress = field(default_factory=DeployProgress)
    has_migrated: bool = False
    stops_at_findings: bool = False
    judge: Judge | None = None
    """Needed for `DeployInputs.compares_errors`."""
    _builder: ReleaseBuilder | None = None
    _gate: FindingsGate | None = None
    """None in a rollback or a catch-up, which no finding may delay."""
    _crash_findings: Sequence[ReleaseFinding] = ()
    _hold: DeployHold = field(init=False)
    _is_continued: bool = False
    """Whether an earlier run has begun this change."""
    _incompatible: str = ""
    """The incompatible changes that this run's migration has committed."""

    @property
    def warnings(self) -> tuple[str, ...]:
        """The findings that have not stopped the deploy."""
        return tuple(self._gate.warnings) if self._gate else ()

    async def roll_out(self, release: str, inputs: DeployInputs, *, is_rollback: bool = False) -> None:
        """Give all machines the release, or take them back at the first failure.

        Raises BuildFailed, ReleaseMisconfigured, MigrationFailed or ReleaseUnhealthy after they have gone back.
        """
        machines = self.machines
        if inputs.checks_release and not is_rollback:
            self._gate = FindingsGate(machines, self.stops_at_findings)
        await self._begin(release, is_rollback=is_rollback, is_catch_up=inputs.is_catch_up)
        self._hold = DeployHold(machines, is_pause=inputs.pauses)
        try:
            await self._run_steps(inputs)
        except BaseException as failure:
            # A migration that has its hold runs on, and may commit.
            may_be_incompatible = machines.record.may_be_incompatible or not self._fits_old_release()
            if may_be_incompatible and isinstance(failure, HostUnreachable):
                # The next attempt takes the hold over.  Without one, it expires.
                await self._hold.stop_renewing()
            else:
                is_unchanged = not (may_be_incompatible or self._hold.is_held or self.progress.switched)
                await self._hold.end(resumes_workers=is_unchanged)
            raise
        await self._hold.end()
        if not self._fits_old_release():
            machines.rollback_risk = RollbackRisk.SCHEMA
        await self._end(release)

    def _fits_old_release(self) -> bool:
        """Whether the old release still fits the schema.  Without a hold, an incompatible change leaves no marker."""
        return not self._incompatible and not is_schema_incompatible(self.machines.record, self.machines.present)

    async def _run_steps(self, inputs: DeployInputs) -> None:
        machines = self.machines
        while True:
            step = self._choose_step(inputs)
            if step.kind is DeployStepKind.END:
                return
            problems = await self._run_step(step, inputs)
            if step.kind in _CHECK_ALL_UNITS and is_schema_incompatible(machines.record, machines.present):
                problems = await self._mark_serving(problems)
            self._remember(step, problems)
            # Requests are waiting for the switch, which a lost machine must not delay.
            if step.kind is DeployStepKind.MIGRATE and self._choose_step(inputs).kind is DeployStepKind.SWITCH_ALL:
                continue
            if problems or step.kind in (*_CHANGE_A_MACHINE, *_WAIT):
                await machines.read_state()

    def _choose_step(self, inputs: DeployInputs) -> DeployStep:
        return next_step(self.machines.record, self.machines.present, inputs, self.progress)

    async def _mark_serving(self, problems: Problems) -> Problems:
        """Turn the problem of each machine whose web server is healthy into a `ServingProblem`."""
        machines = self.machines
        check = CheckHealth(0.0, is_steady=False, units=(machines.instance.web_unit,))
        down = await try_on_each(tuple(problems), lambda name: machines.run_checked_step(name, check))
        return {name: problem if name in down else ServingProblem(problem.text) for name, problem in problems.items()}

    async def _run_step(self, step: DeployStep, inputs: DeployInputs) -> Problems:
        """Carry out one step.  The cases are in the order of a deploy."""
        names = step.machines
        release = step.release
        match step.kind:
            # First, while customers still get the old release:
            case DeployStepKind.BUILD:
                return await self._build(names, release)
            case DeployStepKind.COPY_STATIC_FILES:
                return await self._copy_static_files(release)
            case DeployStepKind.CHECK_RELEASE:
                return await self._check_release(names, release)
            case DeployStepKind.MIGRATE:
                return await try_on_each(names, lambda name: self._migrate(name, release, inputs))
            case DeployStepKind.SWITCH_ALL:
                return await self._switch_all(names, release)
            case DeployStepKind.CHECK_HEALTH:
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
            case DeployStepKind.COMPARE_ERRORS:
                return await self._compare_errors(names)
            # Before the next machine is drained, and before the end:
            case DeployStepKind.CHECK_WORKERS:
                return await try_on_each(names, self._check_workers)
            # Last, for the machines that were left out:
            case DeployStepKind.DRAIN_LEFT_OUT:
                await run_on_each(names, self.traffic.drain_skipped_machine)
        return {}

    # The record, before the first step and after the last

    async def _begin(self, release: str, *, is_rollback: bool, is_catch_up: bool) -> None:
        machines = self.machines
        record = machines.record
        if self.digest:
            record = replace(record, digests={**record.digests, release: self.digest})
        digest = record.digests.get(release, "")
        other_builds = await find_other_builds(machines, release, digest)
        is_lacking = any(release not in machine.built for machine in machines.present)
        # Without a usable archive nothing is changed, and the record must not say that a change has begun.
        if self.archive is not None or other_builds or is_lacking:
            await self._open_builder(release, digest)
        await forget_builds(machines, release, other_builds)
        begun = begin_deploy(record, release, is_rollback=is_rollback)
        self._is_continued = begun == record
        await machines.save_record(begun, begins_change=not (self._is_continued or is_catch_up))

    async def _open_builder(self, release: str, digest: str = "") -> ReleaseBuilder:
        """Return the builder.  The first call may have to fetch the archive, and raises DeployUnfinished."""
        if self._builder is None:
            machines = self.machines
            archive = self.archive
            if archive is None:
                archive = await fetch_archive(machines, release, digest or machines.record.digests.get(release, ""))
            self._builder = choose_builder(machines, release, archive, self.read_chunk)
        return self._builder

    def _remember(self, step: DeployStep, problems: Problems) -> None:
        had_failed = self.progress.failure is not None
        self.progress = record_step_result(self.progress, step, problems)
        failure = self.progress.failure
        if failure and not had_failed and self.progress.switched:
            summary = summarize_failure(self.machines.record, failure)
            first_line = failure.problem.text.partition("\n")[0]
            self.machines.report(Caution(f"{failure.machine}: {summary}: {first_line}"))

    async def _end(self, release: str) -> None:
        machines = self.machines
        last = end_deploy(machines.record, machines.present, self.progress)
        if failure := self.progress.failure:
            report = FailureReport(
                machines, release, failure, self.progress, self._builder, self.has_migrated, self._crash_findings
            )
            report = replace(report, has_run_entrypoint=self._gate is not None and self._gate.has_run_entrypoint)
            report = replace(report, incompatible=self._incompatible)
            # The error names the record's target, which the last record no longer has.
            error = report.build_error()
            await self._save_last_record(last)
            raise error
        await run_on_each(machines.present_names, lambda name: self._prune_releases(name, last))
        await self._save_last_record(last)

    async def _prune_releases(self, name: str, last: DeployRecord) -> None:
        if problem := await self.machines.try_step(name, PruneReleases(last.history)):
            self.machines.report(Caution(f"{name}: old releases could not be deleted: {problem.text}"))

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

    # The steps before customers get the release

    async def _build(self, names: Sequence[str], release: str) -> Problems:
        builder = await self._open_builder(release)
        reporter = asyncio.create_task(self._report_long_build(names[0]))
        try:
            problems = await builder.build(names)
        finally:
            reporter.cancel()
        if problems:
            if self._gate:
                self._crash_findings = await builder.check_failed_build(problems)
            return problems
        # Otherwise the next step would be the same build, for ever.
        await self.machines.read_state()
        unlisted = Problem("the build has succeeded, but the machine does not list the release")
        return {name: unlisted for name in names if release not in self.machines.seen[name].built}

    async def _report_long_build(self, name: str) -> None:
        for count in itertools.count(1):
            await asyncio.sleep(_BUILD_NEWS_S)
            where = f". To see its output: {suggest_log_command(self.machines, name)}" if count == 1 else ""
            self.machines.report(f"still building after {count * _BUILD_NEWS_S:.0f} s{where}")

    async def _copy_static_files(self, release: str) -> Problems:
        is_new = self.archive is not None
        if is_new:
            # The first drain is near.
            await hurry_entries(self.traffic.cluster)
        return await StaticFiles(self.machines).sync_to_machines(release, is_new=is_new)

    async def _check_release(self, names: Sequence[str], release: str) -> Problems:
        """Return the findings that stop the deploy, as the first machine's problem."""
        assert self._gate is not None
        self.machines.report(f"checking the settings of {release}")
        builder = await self._open_builder(release)
        findings = await builder.check(names, self._gate.admit_entrypoint)
        self._crash_findings = [finding for finding in findings if finding.explains_crash]
        problem = await self._gate.judge_settings(findings)
        return {names[0]: problem} if problem else {}

    async def _migrate(self, name: str, release: str, inputs: DeployInputs) -> Problem | None:
        machines = self.machines
        has_customers = machines.instance == PRODUCTION and any(machine.current for machine in machines.present)
        has_lost_markers = self._is_continued and bool(inputs.left_out)
        start = choose_migration_start(machines.record, machines.present, has_lost_markers=has_lost_markers)
        is_repeat = start is MigrationStart.AS_REPEAT
        if start is MigrationStart.REFUSED or (is_repeat and not has_customers):
            return Problem(format_stop(f"{UNREPEATABLE} a part of its work", CHECK_FIRST))
        is_paused = self._hold.is_pause
        if is_paused and (problem := await self._hold.begin()):
            return problem
        # An interrupted run of it may have committed, so it must finish even without a hold.
        if machines.record.may_be_incompatible and (problem := await self._hold.begin()):
            machines.report(Caution(problem.text))
        machines.report(f"{name}: migrating: {machines.config.app.migrate}")
        self.has_migrated = True
        if has_customers:
            problem = await self._migrate_with_guard(name, release, is_repeat=is_repeat)
            if is_abandoned(problem):
                machines.report(Caution(f"{name}: the connection was interrupted, so the migration is repeated."))
                problem = await self._migrate_with_guard(name, release, is_repeat=True)
        else:
            problem = await machines.try_step(name, Migrate(release, machines.record.attempt, is_paused=is_paused))
        if problem:
            await self._hold.end()
            return problem
        # The step has left these markers.  Reading them would wait for a lost machine.
        attempt = machines.record.attempt
        state = machines.seen[name]
        incompatible = attempt if is_paused else state.incompatible
        machines.seen[name] = replace(state, migrated=attempt, incompatible=incompatible)
        return None

    async def _migrate_with_guard(self, name: str, release: str, *, is_repeat: bool) -> Problem | None:
        migration = GuardedMigration(self.machines, name, self._hold)
        try:
            return await migration.run(release, is_repeat=is_repeat)
        finally:
            self._incompatible = self._incompatible or migration.incompatible

    async def _switch_all(self, names: Sequence[str], release: str) -> Problems:
        """The old release no longer fits the schema, so nothing may delay this: not even a hold that fails."""
        machines = self.machines
        if problem := await self._hold.begin(SWITCH_HOLD_S):
            machines.report(Caution(problem.text))
        machines.report(f"{' and '.join(names)}: starting {release} at the same time")

        async def switch(name: str) -> Problem | None:
            result = await machines.run_step(name, Switch(release, ends_hold=True))
            problem = machines.read_check_result(name, result) or self._check_assets(result.out)
            if problem is None:
                machines.report(f"{name}: {release} is healthy")
            return problem

        problems = await try_on_each(names, switch)
        await self._hold.end()
        return problems

    async def _check_health(self, name: str, release: str) -> Problem | None:
        machines = self.machines
        if not (current := machines.seen[name].current):
            return Problem("it has no release")
        is_steady = current == release and name not in self.progress.switched
        # An earlier run may have been killed between a switch and the judgement of the page's files.
        checks_assets = is_steady and self.stops_at_findings
        result = await machines.run_step(name, CheckHealth(CHECK_S, is_steady, checks_assets=checks_assets))
        return machines.read_check_result(name, result) or self._check_assets(result.out)

    # The steps for one machine after another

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
        is_first_start = self.progress.failure is None and is_unstarted(machines.record, machines.present)
        # After a failure there is no CHECK_WORKERS, so the switch itself must wait for the workers.
        defers_wait = self.progress.failure is None and machines.seen[name].has_workers
        result = await machines.run_step(name, Switch(release, keeps_paused, is_first_start, defers_wait=defers_wait))
        problem = machines.read_check_result(name, result) or self._check_assets(result.out)
        if problem is None:
            machines.report(f"{name}: {release} is healthy")
        return problem

    def _check_assets(self, output: str) -> Problem | None:
        """Judge the files of the health check's page.  While the machines go back after a failure, they are ignored."""
        if self._gate is None or self.progress.failure is not None:
            return None
        return self._gate.judge_assets(output)

    async def _undrain(self, name: str) -> Problem | None:
        is_up = name in self.progress.healthy and bool(self.machines.seen[name].current)
        return await self.traffic.undrain_machine(name, is_up=is_up)

    async def _compare_errors(self, changed: Sequence[str]) -> Problems:
        assert self.judge is not None
        others = [name for name in self.machines.present_names if name not in changed]
        objection = await self.judge(changed, others)
        return {changed[0]: Problem(objection)} if objection else {}

    async def _check_workers(self, name: str) -> Problem | None:
        machines = self.machines
        machines.report(f"{name}: checking that the workers stay up")
        check = CheckHealth(machines.config.app.start_s, is_steady=True, resumes_wait=True)
        return await machines.run_checked_step(name, check)
