"""`flightmode deploy` and `flightmode rollback`."""

import asyncio
import shlex
import shutil
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from flightmode.config.derived.derive_entry_site import candidate_app_machines
from flightmode.errors import DeployUnfinished, DirectoryOutdated, FlightmodeError, MachineLeftOut, RequestWrong
from flightmode.model.app.app_paths import ENVIRONMENT
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.operations import deploy_rules, deploy_scripts
from flightmode.parts.app.operations.best_effort_drain import open_optional_traffic
from flightmode.parts.app.operations.deploy_connections import (
    Connect,
    DeployMachines,
    connect_by_ssh,
    connect_machines,
    run_on_each,
)
from flightmode.parts.app.operations.deploy_drains import DeployTraffic, open_traffic
from flightmode.parts.app.operations.pack_git_commit import PackedRelease
from flightmode.parts.app.operations.report_deploy_events import report_deploy_events
from flightmode.parts.app.operations.restart import check_and_undrain
from flightmode.parts.app.operations.rollout import CHECK_S, DeployRollout
from flightmode.parts.app.provision.environment import build_app_environment, render_environment_file
from flightmode.parts.app.provision.units import render_app_units
from flightmode.pki.password_change_log import read_password_changes
from flightmode.provision.desired.desired_state import UNITS
from flightmode.provision.facts.detect_stale_local_passwords import LAST_CHANGE, refuse_outdated_directory


@dataclass(frozen=True, slots=True)
class DeployResult:
    """Every machine was seen to serve."""

    machines: tuple[str, ...]
    release: str = ""
    previous: str = ""
    restarted: tuple[str, ...] = ()
    has_migrated: bool = False
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Deployer:
    """The three ways to change the application.  Each continues if it is repeated."""

    cluster_dir: ClusterDir
    report: Report
    without: Sequence[str] = ()
    connect: Connect = connect_by_ssh

    def refuse_without_app(self) -> None:
        """Raise RequestWrong if Flightmode does not run the application."""
        if not self.cluster_dir.config.app.command:
            raise RequestWrong(
                f"{self.cluster_dir.path} has no [app] with a command. Add it, and run "
                "`flightmode provision`. To deploy with a tool of your own instead, name its "
                "command: -- ./release.sh {host}",
                hint="flightmode deploy --help",
            )

    async def deploy_commit(self, packed: PackedRelease, *, despite_findings: bool = False) -> DeployResult:
        """Deploy a commit."""
        async with self._lock_machines() as (machines, traffic):
            stops = not despite_findings and deploy_rules.is_first_deploy(
                machines.record,
                machines.present,
                is_restored=self.cluster_dir.restore_marker.exists(),
                was_seen_serving=machines.digests.has_served(),
            )
            rollout = DeployRollout(machines, traffic, packed.archive, stops_at_findings=stops)
            return await self._run_rollout(rollout, packed.release)

    async def rollback(self) -> DeployResult:
        """Go back one release, or to the last complete one if a deploy was interrupted.

        It needs only the application's machines.
        """
        self.refuse_without_app()
        async with self._lock_machines(needs_nodes=False) as (machines, traffic):
            release = deploy_rules.find_rollback_release(machines.record)
            self.report(Caution(f"Going back to {release}. This undoes no migration."))
            return await self._run_rollout(DeployRollout(machines, traffic), release, is_rollback=True)

    async def _run_rollout(self, rollout: DeployRollout, release: str, *, is_rollback: bool = False) -> DeployResult:
        machines, traffic, record = rollout.machines, rollout.traffic, rollout.machines.record
        for name, path in machines.missing.items():
            if name not in self.without:
                text = f"{name} is not set up for [app] yet: it lacks {path}"
                text += ".\nIf that is a worker that needs the new code, deploy without it first."
                raise RequestWrong(text, hint="flightmode provision")
        await self._warn_of_pending_settings(machines)
        if any(each.current != release for each in machines.present):
            await traffic.refuse_needless_downtime()
        if record.target:
            does = "Continuing" if record.target == release else "Giving up"
            self.report(f"{does} the interrupted change to {record.target}.")
        migrates = bool(self.cluster_dir.config.app.migrate)
        given = deploy_rules.DeployInputs(migrates, tuple(self.without), await traffic.list_user_drains(), asks=True)
        async with report_deploy_events(self.cluster_dir, "rollback" if is_rollback else "deploy", release):
            await rollout.roll_out(release, given, is_rollback=is_rollback)
        names = self._require_all_machines(machines, release)
        restarted = tuple(name for name in names if name in rollout.memory.switched)
        return DeployResult(names, release, record.good, restarted, rollout.has_migrated, tuple(rollout.warnings))

    async def _warn_of_pending_settings(self, machines: DeployMachines) -> None:
        """Warn of edits that `provision` has not installed.  They must not hold up a rollback."""
        config = self.cluster_dir.config
        try:
            variables = build_app_environment(config, self.cluster_dir.home)
            known = read_password_changes(self.cluster_dir.home / "secrets")
            for each in machines.present:
                last = (await machines.remotes[each.name].run(LAST_CHANGE)).out.strip()
                refuse_outdated_directory(each.name, last, known)
        except DirectoryOutdated as failure:
            self.report(Caution(f"The machines keep their passwords, but {failure.message}"))
            return
        except FlightmodeError as failure:
            self.report(f"The machines' settings were not compared: {failure.message}")
            return
        files = {f"{UNITS}/{name}": text.encode() for name, text in render_app_units(config).items()}
        command, sums = deploy_scripts.find_changed_files({ENVIRONMENT: render_environment_file(variables), **files})
        for each in machines.present:
            if paths := (await machines.remotes[each.name].run(command, stdin=sums)).out.split():
                what = "secrets" if ENVIRONMENT in paths else "[app] settings"
                text = f"{each.name} has other {what} than this computer, and keeps them."
                self.report(Caution(f"{text} To install yours, run `flightmode provision`."))

    async def deploy_by_command(self, words: Sequence[str]) -> DeployResult:
        """Run the user's own command for each machine, while that is drained."""
        config = self.cluster_dir.config
        if not config.entry.domains and not config.app.command:
            text = f"{self.cluster_dir.path} has no [entry] and no [app], so there is nothing to drain"
            raise RequestWrong(text, hint="flightmode deploy --help")
        if shutil.which(words[0]) is None:
            text = f"{words[0]} is not an executable file, so nothing was changed"
            raise RequestWrong(text, hint=shlex.join(["ls", "-l", words[0]]))
        async with self._lock_machines() as (machines, traffic):
            await traffic.refuse_needless_downtime()
            names = [each.name for each in machines.present]
            check = deploy_scripts.check_health(config, within_s=CHECK_S, is_steady=False, units=())
            problems = await run_on_each(names, lambda name: machines.run_checked_step(name, check))
            idle = await traffic.list_user_drains()
            async with report_deploy_events(self.cluster_dir, "deploy"):
                for name in deploy_rules.sort_idle_first(names, problems, machines.record.drained, idle):
                    await traffic.drain_machine(name, is_up=not problems[name])
                    await self._run_user_command(words, name)
                    await check_and_undrain(machines, traffic, name, ())
            for name in self.without:
                await traffic.drain_skipped_machine(name)
            served = self._require_all_machines(machines, "the new release")
            return DeployResult(served, restarted=served)

    async def _run_user_command(self, words: Sequence[str], machine: str) -> None:
        host = self.cluster_dir.host_of(machine)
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
    async def _lock_machines(self, *, needs_nodes: bool = True) -> AsyncIterator[tuple[DeployMachines, DeployTraffic]]:
        names = candidate_app_machines(self.cluster_dir.config)
        if unknown := [each for each in self.without if each not in names]:
            text = f"{unknown[0]!r} runs no application; choose from: {', '.join(names)}"
            raise RequestWrong(text, hint="flightmode deploy --help")
        if {*self.without} == {*names}:
            raise RequestWrong("--without leaves no machine", hint="flightmode deploy --help")
        async with connect_machines(self.cluster_dir, self.connect, self.report, optional=self.without) as machines:
            machines.left_out = self.without
            drains = open_traffic if needs_nodes else open_optional_traffic
            async with machines.hold_lock(), drains(self.cluster_dir, machines) as traffic:
                await traffic.refuse_without_nodes()
                for name in await traffic.list_other_serving(names):
                    text = f"{name} serves customers, but is not changed: it is no application"
                    self.report(Caution(f"{text} machine in {self.cluster_dir.path}. Is that file old?"))
                yield machines, traffic

    def _require_all_machines(self, machines: DeployMachines, release: str) -> tuple[str, ...]:
        names = tuple(each.name for each in machines.present)
        if self.without:
            is_ours = bool(machines.record.good) and release == machines.record.good
            then = "run `flightmode provision`" if is_ours else "repeat this without --without"
            raise MachineLeftOut(
                f"{release} runs on {' and '.join(names)}, but {' and '.join(self.without)} "
                f"did not get it.\nWhen all machines are back, {then}."
            )
        return names
