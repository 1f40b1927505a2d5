"""Applies changes of [app] to the running application, after `provision` has done all its other steps."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from os.path import basename

from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.errors import (
    AppChangeFailed,
    DeployUnfinished,
    FlightmodeError,
    ReleaseUnhealthy,
    StepFailed,
)
from flightmode.model.app.app_paths import WEB_UNIT
from flightmode.operations.clients.ssh import connect_to_hosts
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.deploy.lagging_machines import catch_up_machines
from flightmode.parts.app.deploy.provision import settings_scripts
from flightmode.parts.app.deploy.provision.check_settings import check_new_settings
from flightmode.parts.app.deploy.provision.removal import plan_app_removal
from flightmode.parts.app.deploy.provision.settings_scripts import BEFORE, NEXT
from flightmode.parts.app.deploy.provision.unexpanded_secrets import warn_of_changing_secrets
from flightmode.parts.app.deploy.restart import restart_drained
from flightmode.parts.app.machines.links import run_on_each
from flightmode.parts.app.machines.unit_scripts import check_health
from flightmode.provision.apply import run_plans
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.plan import HostPlan, ProvisionStep
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.step import AppWork
from flightmode.shell_template import sh

_RESTART = ProvisionStep("restart the application", settings_scripts.RESTART, lasts=True, writes=False)
_END = ProvisionStep("forget the application's previous settings", settings_scripts.END)


@dataclass(slots=True)
class AppUpdate:
    """Does the `AppWork` that the hosts' plans have left.  Every method may be repeated."""

    cluster_dir: ClusterDir
    planned: Sequence[tuple[DesiredHost, HostPlan]]
    report: Report
    lost: Collection[str] = ()
    caught_up: list[str] = field(default_factory=list)
    despite_findings: bool = False

    async def update_machines(self) -> int:
        """Restart changed machines one by one, and give new ones the release.

        Returns how many machines it has changed.
        Raises ReleaseMisconfigured, AppChangeFailed, and like `catch_up_machines`.
        """
        changed = await self._sort_failing_first(self._list_hosts_needing(AppWork.RESTART))
        await warn_of_changing_secrets(self.cluster_dir, changed, self.report)
        if not self.despite_findings:
            await check_new_settings(self.cluster_dir, changed, report=self.report, lost=self.lost)
        if changed and self._list_hosts_needing(AppWork.RELEASE):
            # The new machine can then serve while the old one restarts.
            await self._catch_up_machines()
        names = [host.name for host in changed]
        for position, host in enumerate(changed):
            await self._apply_settings(host, remaining=names[position + 1 :])
        await self._catch_up_machines()
        return len({*self.caught_up, *names})

    async def update_replacement_node(self) -> int:
        """Only give new machines the release, and warn if that fails: nothing may delay a node's replacement."""
        advice = f"Afterwards, run: {self._format_command('provision')}"
        if self._list_hosts_needing(AppWork.RESTART):
            self.report(Caution(f"The application keeps its previous settings for now.\n{advice}"))
        try:
            await self._catch_up_machines()
        except FlightmodeError as failure:
            self.report(Caution(f"A machine lacks your application: {failure.message}\n{advice}"))
        return len(self.caught_up)

    async def remove_from_old_machines(self, *, keep: Collection[str]) -> int:
        """Remove the application from machines that have left, and return the number of steps.

        `keep` are the machines whose web entry is still in use.
        """
        leaving = [host for host in self._list_hosts_needing(AppWork.REMOVE) if host.name not in keep]
        if leaving and self._lacks_release():
            names = " and ".join(host.name for host in leaving)
            text = f"The application stays on {names}, because no other was seen with a release."
            advice = "Run `flightmode deploy`, and then `flightmode provision` for all machines."
            self.report(Caution(f"{text}\n{advice}"))
            return 0
        step_count = 0
        for host in leaving:
            steps = plan_app_removal(host).steps
            await self._run_steps(host, *steps)
            step_count += len(steps)
        return step_count

    def suggest_next_commands(self) -> list[str]:
        """Say what to type, if some machines have no release."""
        if not (waiting := self._list_awaiting_release()):
            return []
        text = f"Your application has no release on {' and '.join(waiting)} yet."
        return [f"{text}\n     In your project's directory: {self._format_command('deploy')}"]

    def _list_hosts_needing(self, work: AppWork) -> list[DesiredHost]:
        return [host for host, plan in self.planned if plan.app is work]

    def _list_awaiting_release(self) -> list[str]:
        return [host.name for host in self._list_hosts_needing(AppWork.RELEASE) if host.name not in self.caught_up]

    def _lacks_release(self) -> bool:
        """Whether no machine of the application is known to have a release.  Those left out of this run aren't."""
        machines = app_machines(self.cluster_dir.config)
        released = {host.name for host, _ in self.planned} - {*self._list_awaiting_release()}
        return bool(machines) and released.isdisjoint(machines)

    def _format_command(self, verb: str) -> str:
        return sh(t"flightmode {verb} --config {self.cluster_dir.path.absolute()}")

    async def _catch_up_machines(self) -> None:
        if any(host.app_files for host, _ in self.planned):
            new = self._list_awaiting_release()
            self.caught_up += await catch_up_machines(self.cluster_dir, report=self.report, lost=self.lost, new=new)

    async def _sort_failing_first(self, hosts: list[DesiredHost]) -> list[DesiredHost]:
        """Put first the machines that are down or were interrupted, because customers need the others.

        The rest are sorted by name, so that even after a failover a repeated run begins with the drained one.
        """
        if len(hosts) < 2:
            return hosts
        check = check_health(self.cluster_dir.config, within_s=0, is_steady=False, units=())
        probe = f"[ ! -e {BEFORE} ] && {check}"
        async with connect_to_hosts(self.cluster_dir, hosts) as remotes:
            answers = await run_on_each(remotes, lambda name: remotes[name].run(probe))
        return sorted(hosts, key=lambda host: (answers[host.name].status == 0, host.name))

    async def _apply_settings(self, host: DesiredHost, remaining: Sequence[str]) -> None:
        """Give one machine its new settings.  If they fail, restore the old ones and raise AppChangeFailed."""
        files = tuple(replace(file, path=f"{NEXT}/{basename(file.path)}") for file in host.app_files)
        try:
            await self._run_steps_drained(
                host,
                ProvisionStep("save the application's settings", settings_scripts.BEGIN),
                ProvisionStep("upload its new settings", files=files),
                ProvisionStep("install its new settings", settings_scripts.install_files_command(NEXT), lasts=True),
                _RESTART,
            )
        except DeployUnfinished:
            raise
        except (ReleaseUnhealthy, StepFailed) as failure:
            cause = failure.message.partition("\nNo further machine")[0]
            self.report(Caution(f"{host.name}: the new settings fail, so it gets the old ones."))
            lines = [cause, await self._restore_settings(host)]
            if remaining:
                lines.append(f"Not changed: {', '.join(remaining)}.")
            lines.append("Correct [app] or its secrets file, and repeat the command.")
            raise AppChangeFailed("\n".join(lines), hint=self._format_command("provision")) from None
        await self._run_steps(host, _END)

    async def _restore_settings(self, host: DesiredHost) -> str:
        """Restore the previous settings, and return a sentence about the outcome."""
        restore = ProvisionStep(
            "restore the previous settings", settings_scripts.install_files_command(BEFORE), lasts=True
        )
        try:
            # The workers that flightmode.toml names may not exist with these settings.
            await self._run_steps_drained(host, restore, _RESTART, _END, units=[WEB_UNIT])
        except FlightmodeError as failure:
            cause = " ".join(line.strip("| ") for line in failure.message.splitlines()[:2])
            drain_warning = " It may still be drained." if self.cluster_dir.config.entry.domains else ""
            return f"Going back to the previous settings has failed too: {cause}.{drain_warning}"
        return f"{host.name} has its previous settings again, and is healthy."

    async def _run_steps_drained(
        self, host: DesiredHost, *steps: ProvisionStep, units: Sequence[str] | None = None
    ) -> None:
        await restart_drained(
            self.cluster_dir,
            host.name,
            lambda: self._run_steps(host, *steps),
            report=self.report,
            lost=self.lost,
            units=units,
        )

    async def _run_steps(self, host: DesiredHost, *steps: ProvisionStep) -> None:
        async with connect_to_hosts(self.cluster_dir, [host]) as remotes:
            await run_plans([HostPlan(host.name, (), steps)], remotes, NOTHING_NEW, self.report)
