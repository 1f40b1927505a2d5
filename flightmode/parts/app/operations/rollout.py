"""Carries out the steps of `rule.py`, until all machines have the release or have gone back."""

import base64
from dataclasses import dataclass, field, replace
from shlex import join
from typing import Final

from flightmode.errors import (
    BuildFailed,
    DeployUnfinished,
    FlightmodeError,
    MigrationFailed,
    ReleaseUnhealthy,
)
from flightmode.operations.local.progress import Caution
from flightmode.parts.app.operations import rule, scripts
from flightmode.parts.app.operations.archive import list_paths, read_plan
from flightmode.parts.app.operations.digests import compute_digest
from flightmode.parts.app.operations.machines import LONG_S, Machines, on_each, output_of
from flightmode.parts.app.operations.rule import Do, Failure, Given, Memory, Step
from flightmode.parts.app.operations.static_files import StaticFiles
from flightmode.parts.app.operations.traffic import Traffic
from flightmode.parts.app.project import failures

CHECK_S: Final = 10.0
"""How long an application that runs already may take to answer."""
_SHOWN_LINES: Final = 20
_UPLOAD_S: Final = 3600.0


@dataclass(slots=True)
class Rollout:
    """One run, on machines that are locked."""

    machines: Machines
    traffic: Traffic
    archive: bytes | None = None
    """The release's source.  None: a machine that has the release sends it."""
    memory: Memory = field(default_factory=Memory)
    has_migrated: bool = False
    _is_unproven: bool = False
    """Whether `archive` rests on the word of an application's machine.  No node gets it then."""

    async def to(self, release: str, given: Given, *, is_rollback: bool = False) -> None:
        """Raises BuildFailed, MigrationFailed or ReleaseUnhealthy after it has gone back."""
        machines = self.machines
        is_new, has_shared = self.archive is not None, False
        packed = [] if self.archive is None else [(release, compute_digest(self.archive))]
        await machines.note_archives(*packed)
        # Without the source, the record must not say that a change has begun.
        await self._fetch(release)
        await machines.save(rule.begun(machines.record, release, is_rollback=is_rollback))
        while True:
            step = rule.next_step(machines.record, machines.present, given, self.memory)
            if step.do is not Do.BUILD and self.memory.failure is None and not has_shared:
                problems = await StaticFiles(machines).share(release, is_new=is_new)
                self.memory, has_shared = rule.after(self.memory, Step(Do.BUILD), problems), True
                continue
            if step.do is Do.END:
                break
            before = self.memory.failure
            self.memory = rule.after(self.memory, step, await self._carry_out(step))
            if before is None and (failure := self.memory.failure) and self.memory.switched:
                why = failure.problem.partition("\n")[0]
                machines.report(Caution(f"{failure.machine}: {release} is not healthy: {why}"))
            await machines.look()
        last = rule.ended(machines.record, machines.present, self.memory)
        if self.memory.failure is None:
            await on_each((each.name for each in machines.present), lambda n: self._prune(n, last))
        await machines.save(last)
        if self.memory.failure is not None:
            raise self._error(self.memory.failure, release)

    async def _carry_out(self, step: Step) -> dict[str, str]:
        if step.do is Do.BUILD:
            await self._fetch(step.release)
        return await on_each(step.machines, lambda name: self._on(name, step))

    async def _on(self, name: str, step: Step) -> str:
        """Carry out a step on one machine, and return its problem."""
        machines, memory, release = self.machines, self.memory, step.release
        is_up = memory.problems.get(name) == ""
        match step.do:
            case Do.BUILD:
                return await self._build(name, release)
            case Do.MIGRATE:
                machines.report(f"{name}: migrating: {machines.config.app.migrate}")
                self.has_migrated = True
                script = scripts.migrate(machines.config, release, machines.record.attempt)
                return await machines.attempt(name, script)
            case Do.CHECK:
                return await self._check(name, release)
            case Do.DRAIN:
                is_back = memory.failure is not None
                await self.traffic.take_out(name, is_up=is_up, at_any_cost=is_back)
            case Do.SWITCH:
                return await self._switch(name, release)
            case Do.UNDRAIN:
                runs = is_up and bool(machines.seen[name].current)
                return await self.traffic.put_back(name, is_up=runs)
            case _:
                await self.traffic.hold(name)
        return ""

    async def _build(self, name: str, release: str) -> str:
        machines, archive = self.machines, self.archive
        assert archive is not None
        machines.report(f"{name}: building {release}")
        keep = (*machines.record.history, release)
        if problem := await machines.attempt(
            name, scripts.make_room(machines.instance, keep, len(archive))
        ):
            return problem
        # This is no step: an upload that hangs must not hold up the next deploy.
        receive = scripts.receive(machines.instance, release, compute_digest(archive))
        sent = await machines.remotes[name].run(receive, stdin=archive, within_s=_UPLOAD_S)
        if sent.status != 0:
            return output_of(sent)
        plan = read_plan(archive)
        while problem := await machines.attempt(
            name, scripts.build(machines.config, release, plan)
        ):
            if plan is None or not (newer := failures.require_newer_python(plan.python, problem)):
                break
            machines.report(f"{name}: the packages need Python 3.{newer.choose_minor()}")
            plan = replace(plan, python=newer)
        machines.report(f"{name}: {'the build has failed' if problem else 'built'}")
        return problem

    async def _fetch(self, release: str) -> None:
        """Get the source if a machine lacks the release.  Raises DeployUnfinished."""
        machines = self.machines
        lacking = [each.name for each in machines.present if release not in each.built]
        is_for_node = any(map(machines.is_node, lacking))
        if not lacking or (self.archive is not None and not (is_for_node and self._is_unproven)):
            return
        holders = [name for name in machines.remotes if release in machines.seen[name].built]
        unproven = list[str]()
        for name in sorted(holders, key=lambda each: not machines.is_node(each)):
            if (archive := await self._download(name, release)) is None:
                continue
            is_proven = machines.is_node(name) or machines.digests.has_archive(release, archive)
            if is_proven or not is_for_node:
                self.archive, self._is_unproven = archive, not is_proven
                return
            unproven.append(name)
        text = f"no machine has the source of {release} any more."
        if unproven:
            text = (
                f"{' and '.join(lacking)} can't get {release} from {' or '.join(unproven)}. "
                "An application's machine may have changed its copy, and this computer does not "
                "know that copy's digest."
            )
        raise DeployUnfinished(
            f"{text} Deploy it from your project.",
            hint=f"flightmode deploy --commit {release.partition('-')[0]}",
        )

    async def _download(self, name: str, release: str) -> bytes | None:
        command = f"base64 {self.machines.instance.archives}/{release}"
        ran = await self.machines.remotes[name].run(command, within_s=LONG_S)
        try:
            return base64.b64decode(ran.out) if ran.status == 0 else None
        except ValueError:
            return None

    async def _check(self, name: str, release: str) -> str:
        machines = self.machines
        if not (current := machines.seen[name].current):
            return "it has no release"
        is_steady = current == release and name not in self.memory.switched
        script = scripts.check(machines.config, within_s=CHECK_S, is_steady=is_steady)
        return await machines.judge(name, script)

    async def _switch(self, name: str, release: str) -> str:
        machines = self.machines
        if not release:
            machines.report(f"{name}: stopping, because it has no earlier release")
            return await machines.judge(name, scripts.stop(machines.config))
        machines.report(
            f"{name}: {'going back to' if self.memory.failure else 'starting'} {release}"
        )
        problem = await machines.judge(name, scripts.switch(machines.config, release))
        if not problem:
            machines.report(f"{name}: {release} is healthy")
        return problem

    async def _prune(self, name: str, last: rule.Record) -> None:
        if problem := await self.machines.attempt(
            name, scripts.prune(self.machines.instance, last.history)
        ):
            self.machines.report(Caution(f"{name}: old releases could not be deleted: {problem}"))

    def _error(self, failure: Failure, release: str) -> FlightmodeError:
        kind, what = {
            Do.BUILD: (BuildFailed, f"{release} could not be built"),
            Do.MIGRATE: (MigrationFailed, f"the migration of {release} has failed"),
        }.get(failure.do, (ReleaseUnhealthy, f"{release} is not healthy"))
        why, output = self._explain(failure), failure.problem.splitlines()
        lines = [f"{what} on {failure.machine}:{f' {why.cause}' if why else ''}"]
        lines += [f"  | {line}" for line in (output[-_SHOWN_LINES:] if why else output)]
        if not self.memory.switched | self.memory.taken_back:
            lines.append("No machine was switched.")
        for each in self.machines.present:
            problem = (
                self.memory.problems.get(each.name) if each.name in self.memory.taken_back else ""
            )
            but = f", but that fails too: {problem.splitlines()[0]}" if problem else "."
            lines.append(f"{each.name} has {each.current or 'no release'}{but}")
        if failure.do is not Do.MIGRATE and self.has_migrated:
            lines.append("The migration has run, and was not undone.")
        if why is None:
            return kind("\n".join(lines))
        hint = why.hint or self._suggest_log(failure.machine)
        return kind("\n".join(filter(None, [*lines, why.remedy])), hint=hint)

    def _suggest_log(self, name: str) -> str:
        """Return the command that prints a step's whole output."""
        config = self.machines.config
        host, login = (config.nodes.get(name) or config.provision.apps[name]).host, config.provision
        port = ["-p", str(login.ssh_port)] if login.ssh_port != 22 else []
        key = ["-i", str(login.ssh_key)] if login.ssh_key else []
        sudo = [] if login.ssh_user == "root" else ["sudo"]
        log = self.machines.instance.log
        return join(["ssh", *port, *key, f"{login.ssh_user}@{host}", *sudo, "cat", log])

    def _explain(self, failure: Failure) -> failures.Explanation | None:
        if failure.do is Do.MIGRATE:
            return failures.explain_migration(failure.problem, list_paths(self.archive))
        if failure.do is not Do.BUILD:
            return None
        plan = read_plan(self.archive) if self.archive else None
        return failures.explain_build(
            failure.problem, plan.package_list if plan else "requirements.txt"
        )
