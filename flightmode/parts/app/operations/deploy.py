"""`flightmode deploy` and `flightmode rollback`."""

import asyncio
import shlex
import shutil
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from flightmode.config.site import possible_machines
from flightmode.errors import (
    DeployUnfinished,
    DirectoryOutdated,
    FlightmodeError,
    MachineLeftOut,
    RequestWrong,
)
from flightmode.model.app import ENVIRONMENT
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Caution, Report
from flightmode.parts.app.operations import rule, scripts
from flightmode.parts.app.operations.commit import Packed
from flightmode.parts.app.operations.machines import Connect, Machines, by_ssh, on_each, reached
from flightmode.parts.app.operations.record import recorded
from flightmode.parts.app.operations.restart import bring_back
from flightmode.parts.app.operations.rollout import CHECK_S, Rollout
from flightmode.parts.app.operations.traffic import Traffic, traffic_of
from flightmode.parts.app.operations.without_nodes import optional_traffic_of
from flightmode.parts.app.provision.environment import environment_file, environment_of
from flightmode.parts.app.provision.units import app_units
from flightmode.pki.password_changes import changes_in
from flightmode.provision.desired import UNITS
from flightmode.provision.outdated_copy import LAST_CHANGE, refuse_outdated


@dataclass(frozen=True, slots=True)
class Deployed:
    """Every machine was seen to serve."""

    machines: tuple[str, ...]
    release: str = ""
    previous: str = ""
    restarted: tuple[str, ...] = ()
    has_migrated: bool = False


@dataclass(frozen=True, slots=True)
class Deploys:
    """The three ways to change the application.  Each continues if it is repeated."""

    here: ClusterDir
    report: Report
    without: Sequence[str] = ()
    connect: Connect = by_ssh

    def refuse_without_app(self) -> None:
        """Raise RequestWrong if Flightmode does not run the application."""
        if not self.here.config.app.command:
            raise RequestWrong(
                f"{self.here.path} has no [app] with a command. Add it, and run "
                "`flightmode provision`. To deploy with a tool of your own instead, name its "
                "command: -- ./release.sh {host}",
                hint="flightmode deploy --help",
            )

    async def commit(self, packed: Packed) -> Deployed:
        """Deploy a commit."""
        async with self._locked() as (machines, traffic):
            return await self._roll(Rollout(machines, traffic, packed.archive), packed.release)

    async def rollback(self) -> Deployed:
        """Go back one release, or to the last complete one if a deploy was interrupted.

        It needs only the application's machines.
        """
        self.refuse_without_app()
        async with self._locked(needs_nodes=False) as (machines, traffic):
            release = rule.release_before(machines.record)
            self.report(Caution(f"Going back to {release}. This undoes no migration."))
            return await self._roll(Rollout(machines, traffic), release, is_rollback=True)

    async def _roll(self, rollout: Rollout, release: str, *, is_rollback: bool = False) -> Deployed:
        machines, traffic, record = rollout.machines, rollout.traffic, rollout.machines.record
        for name, path in machines.missing.items():
            if name not in self.without:
                text = f"{name} is not set up for [app] yet: it lacks {path}"
                text += ".\nIf that is a worker that needs the new code, deploy without it first."
                raise RequestWrong(text, hint="flightmode provision")
        await self._tell_other_settings(machines)
        if any(each.current != release for each in machines.present):
            await traffic.refuse_needless_gap()
        if record.target:
            does = "Continuing" if record.target == release else "Giving up"
            self.report(f"{does} the interrupted change to {record.target}.")
        migrates = bool(self.here.config.app.migrate)
        given = rule.Given(migrates, tuple(self.without), await traffic.drained_by_user())
        async with recorded(self.here, "rollback" if is_rollback else "deploy", release):
            await rollout.to(release, given, is_rollback=is_rollback)
        names = self._all_or_refuse(machines, release)
        restarted = tuple(name for name in names if name in rollout.memory.switched)
        return Deployed(names, release, record.good, restarted, rollout.has_migrated)

    async def _tell_other_settings(self, machines: Machines) -> None:
        """Warn of edits that `provision` has not installed.  They must not hold up a rollback."""
        config = self.here.config
        try:
            variables = environment_of(config, self.here.path.absolute().parent)
            known = changes_in(self.here.path.absolute().parent / "secrets")
            for each in machines.present:
                last = (await machines.remotes[each.name].run(LAST_CHANGE)).out.strip()
                refuse_outdated(each.name, last, known)
        except DirectoryOutdated as failure:
            self.report(Caution(f"The machines keep their passwords, but {failure.message}"))
            return
        except FlightmodeError as failure:
            self.report(f"The machines' settings were not compared: {failure.message}")
            return
        files = {f"{UNITS}/{name}": text.encode() for name, text in app_units(config).items()}
        command, sums = scripts.differing({ENVIRONMENT: environment_file(variables), **files})
        for each in machines.present:
            if paths := (await machines.remotes[each.name].run(command, stdin=sums)).out.split():
                what = "secrets" if ENVIRONMENT in paths else "[app] settings"
                text = f"{each.name} has other {what} than this computer, and keeps them."
                self.report(Caution(f"{text} To install yours, run `flightmode provision`."))

    async def command(self, words: Sequence[str]) -> Deployed:
        """Run the user's own command for each machine, while that is drained."""
        config = self.here.config
        if not config.entry.domains and not config.app.command:
            text = f"{self.here.path} has no [entry] and no [app], so there is nothing to drain"
            raise RequestWrong(text, hint="flightmode deploy --help")
        if shutil.which(words[0]) is None:
            text = f"{words[0]} is not an executable file, so nothing was changed"
            raise RequestWrong(text, hint=shlex.join(["ls", "-l", words[0]]))
        async with self._locked() as (machines, traffic):
            await traffic.refuse_needless_gap()
            names = [each.name for each in machines.present]
            check = scripts.check(config, within_s=CHECK_S, is_steady=False, units=())
            problems = await on_each(names, lambda name: machines.judge(name, check))
            idle = await traffic.drained_by_user()
            async with recorded(self.here, "deploy"):
                for name in rule.in_order(names, problems, machines.record.drained, idle):
                    await traffic.take_out(name, is_up=not problems[name])
                    await self._run(words, name)
                    await bring_back(machines, traffic, name, ())
            for name in self.without:
                await traffic.hold(name)
            served = self._all_or_refuse(machines, "the new release")
            return Deployed(served, restarted=served)

    async def _run(self, words: Sequence[str], machine: str) -> None:
        host = self.here.host_of(machine)
        filled = [each.replace("{host}", host).replace("{name}", machine) for each in words]
        self.report(f"{machine}: running {filled[0]}")
        try:
            # Standard output is kept for the result.
            process = await asyncio.create_subprocess_exec(*filled, stdout=sys.__stderr__)
        except OSError as failure:
            raise DeployUnfinished(f"{filled[0]} can't be run: {failure.strerror}") from None
        try:
            status = await process.wait()
        except asyncio.CancelledError:
            # The lock is kept until the command has ended.
            with suppress(ProcessLookupError):
                process.terminate()
            await process.wait()
            raise
        if status != 0:
            raise DeployUnfinished(
                f"{filled[0]} has failed for {machine}, with exit status {status}.\n"
                "No further machine was changed. Repair the cause, and repeat the command."
            )

    @asynccontextmanager
    async def _locked(self, *, needs_nodes: bool = True) -> AsyncIterator[tuple[Machines, Traffic]]:
        names = possible_machines(self.here.config)
        if unknown := [each for each in self.without if each not in names]:
            text = f"{unknown[0]!r} runs no application; choose from: {', '.join(names)}"
            raise RequestWrong(text, hint="flightmode deploy --help")
        if {*self.without} == {*names}:
            raise RequestWrong("--without leaves no machine", hint="flightmode deploy --help")
        async with reached(self.here, self.connect, self.report, optional=self.without) as machines:
            machines.left_out = self.without
            drains = traffic_of if needs_nodes else optional_traffic_of
            async with machines.locked(), drains(self.here, machines) as traffic:
                await traffic.refuse_without_nodes()
                for name in await traffic.machines_besides(names):
                    text = f"{name} serves customers, but is not changed: it is no application"
                    self.report(Caution(f"{text} machine in {self.here.path}. Is that file old?"))
                yield machines, traffic

    def _all_or_refuse(self, machines: Machines, release: str) -> tuple[str, ...]:
        names = tuple(each.name for each in machines.present)
        if self.without:
            is_ours = bool(machines.record.good) and release == machines.record.good
            then = "run `flightmode provision`" if is_ours else "repeat this without --without"
            raise MachineLeftOut(
                f"{release} runs on {' and '.join(names)}, but {' and '.join(self.without)} "
                f"did not get it.\nWhen all machines are back, {then}."
            )
        return names
