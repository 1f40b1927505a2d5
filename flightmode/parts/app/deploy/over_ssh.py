"""`flightmode deploy` and `flightmode rollback` over SSH, for when the cluster can't carry them out."""

import asyncio
import shlex
import shutil
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial

from flightmode.config.derived.derive_entry_site import candidate_app_machines
from flightmode.errors import DeployUnfinished, HostUnreachable, RequestWrong
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.releases import DeployResult
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.deploy.drains import open_optional_traffic, open_traffic
from flightmode.parts.app.deploy.owner_files import read_owner_files
from flightmode.parts.app.deploy.release_change import ReleaseChange, report_deploy_events
from flightmode.parts.app.deploy.restart import check_and_undrain
from flightmode.parts.app.deploy.rollout import CHECK_S
from flightmode.parts.app.deploy.rules import next_step
from flightmode.parts.app.machines.deploy_machines import connect_machines
from flightmode.parts.app.machines.links import Connect, connect_by_ssh, try_on_each
from flightmode.parts.app.machines.steps import CheckHealth
from flightmode.parts.app.machines.trusted_digests import compute_digest
from flightmode.parts.app.release.archive import PackedRelease


@dataclass(frozen=True, slots=True)
class Deployer:
    """The three ways to change the application.  Each continues if it is repeated."""

    cluster_dir: ClusterDir
    report: Report
    without: Sequence[str] = ()
    connect: Connect = connect_by_ssh
    pauses: bool = False
    """Whether a deploy has `--pause`."""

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
        async with self._lock_machines() as change:
            digest = compute_digest(packed.archive)
            release = await change.choose_free_name(packed.release, digest)
            return await change.deploy(
                release,
                digest,
                packed.archive,
                may_stop_at_findings=not despite_findings,
                read_chunk=packed.read_chunk,
                pauses=self.pauses,
            )

    async def rollback(self, to: str = "", *, is_chosen: bool = False) -> DeployResult:
        """Go back one release, or to the last complete one if a deploy was interrupted.

        It needs only the application's machines.  `to` is the release of an order whose outcome is unknown, or the
        one that the user has chosen.
        """
        self.refuse_without_app()
        async with self._lock_machines(needs_nodes=False) as change:
            return await change.roll_back(change.choose_rollback_release(to, is_chosen=is_chosen))

    async def read_record(self) -> DeployRecord:
        """Return the record of the deploys from the machines that answer.  Raises HostUnreachable if none does."""
        names = candidate_app_machines(self.cluster_dir.config)
        async with connect_machines(self.cluster_dir, self.connect, self.report, optional=names) as machines:
            if not machines.links:
                raise HostUnreachable(f"SSH reaches none of the application's machines: {', '.join(names)}")
            await machines.read_state()
            machines.refuse_disputed_record()
            return machines.record

    async def deploy_by_command(self, words: Sequence[str]) -> DeployResult:
        """Run the user's own command for each machine, while that is drained."""
        config = self.cluster_dir.config
        if not config.entry.domains and not config.app.command:
            text = f"{self.cluster_dir.path} has no [entry] and no [app], so there is nothing to drain"
            raise RequestWrong(text, hint="flightmode deploy --help")
        if shutil.which(words[0]) is None:
            text = f"{words[0]} is not an executable file"
            raise RequestWrong(text, hint=shlex.join(["ls", "-l", words[0]]), changed_nothing=True)
        async with self._lock_machines() as change:
            machines = change.machines
            traffic = change.traffic
            machines.refuse_disputed_record()
            await traffic.refuse_needless_downtime()
            names = machines.present_names
            check = CheckHealth(CHECK_S, is_steady=False, units=())
            problems = await try_on_each(names, lambda name: machines.run_checked_step(name, check))
            idle = await traffic.list_user_drains()
            async with report_deploy_events(self.cluster_dir, "deploy"):
                for name in next_step.sort_idle_first(names, problems, machines.record.drained, idle):
                    await traffic.drain_machine(name, is_up=name not in problems)
                    await self._run_user_command(words, name)
                    await check_and_undrain(machines, traffic, name, ())
            for name in self.without:
                await traffic.drain_skipped_machine(name)
            served = change.require_all_machines("the new release")
            return DeployResult(served, restarted=served)

    async def _run_user_command(self, words: Sequence[str], machine: str) -> None:
        host = self.cluster_dir.host_of(machine)
        filled = [word.replace("{host}", host).replace("{name}", machine) for word in words]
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
    async def _lock_machines(self, *, needs_nodes: bool = True) -> AsyncIterator[ReleaseChange]:
        names = candidate_app_machines(self.cluster_dir.config)
        if unknown := [name for name in self.without if name not in names]:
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
                yield ReleaseChange(
                    self.cluster_dir, machines, traffic, partial(read_owner_files, self.cluster_dir, self.report)
                )
