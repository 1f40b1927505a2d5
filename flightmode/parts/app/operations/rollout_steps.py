"""Brings the application in line with [app], after the other steps of all hosts."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from os.path import basename

from flightmode.config.app import app_machines
from flightmode.errors import (
    AppChangeFailed,
    DeployUnfinished,
    FlightmodeError,
    ReleaseUnhealthy,
    StepFailed,
    typed,
)
from flightmode.model.app import WEB_UNIT
from flightmode.operations.clients.ssh import remotes_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Caution, Report
from flightmode.parts.app.operations import scripts
from flightmode.parts.app.operations.catch_up import catch_up
from flightmode.parts.app.operations.restart import restart
from flightmode.parts.app.provision import commands as app_commands
from flightmode.parts.app.provision.commands import BEFORE, NEXT
from flightmode.provision.apply import carry_out
from flightmode.provision.desired import Wanted
from flightmode.provision.plan import Plan, Step
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.step import AppWork
from flightmode.provision.uninstall import app_removal

_RESTART = Step("restart the application", app_commands.RESTART, lasts=True)
_END = Step("forget the application's previous settings", app_commands.END)


@dataclass(slots=True)
class AppUpdate:
    """The work that some hosts' plans have left.  Every method may be repeated."""

    here: ClusterDir
    planned: Sequence[tuple[Wanted, Plan]]
    report: Report
    lost: Collection[str] = ()
    caught_up: Sequence[str] = ()

    async def bring(self) -> int:
        """Restart changed machines one by one, and give new ones the release.

        Returns how many machines it has changed.  Raises AppChangeFailed, and like `catch_up`.
        """
        changed = await self._failing_first(self._with(AppWork.RESTART))
        if changed and self._with(AppWork.RELEASE):
            # The new machine can then serve while the old one restarts.
            await self._catch_up()
        for at, host in enumerate(changed):
            await self._change(host, spared=[each.name for each in changed[at + 1 :]])
        await self._catch_up()
        return len({*self.caught_up, *(each.name for each in changed)})

    async def bring_to_successor(self) -> int:
        """Like `bring`, during a node's replacement, which no edit or bad build may hold up."""
        later = f"Afterwards, run: {self._command('provision')}"
        if self._with(AppWork.RESTART):
            self.report(Caution(f"The application keeps its previous settings for now.\n{later}"))
        try:
            await self._catch_up()
        except FlightmodeError as failure:
            self.report(Caution(f"A machine lacks your application: {failure.message}\n{later}"))
        return len(self.caught_up)

    async def remove(self, *, keep: Collection[str]) -> int:
        """Remove the application from machines that have left, and return the number of steps.

        `keep` are the machines whose web entry is still in use.
        """
        leaving, steps = [e for e in self._with(AppWork.REMOVE) if e.name not in keep], 0
        if leaving and self._lacks_release():
            names = " and ".join(each.name for each in leaving)
            text = f"The application stays on {names}, because no other was seen with a release."
            then = "Run `flightmode deploy`, and then `flightmode provision` for all machines."
            self.report(Caution(f"{text}\n{then}"))
            return 0
        for host in leaving:
            removal = app_removal(host).steps
            await self._run(host, *removal)
            steps += len(removal)
        return steps

    def what_is_next(self) -> list[str]:
        """Say what to type, if some machines have no release."""
        if not (waiting := self._waiting()):
            return []
        ready = f"Your application has no release on {' and '.join(waiting)} yet."
        return [f"{ready}\nNext, in your project's directory: {self._command('deploy')}"]

    def _with(self, work: AppWork) -> list[Wanted]:
        return [host for host, plan in self.planned if plan.app is work]

    def _waiting(self) -> list[str]:
        return [e.name for e in self._with(AppWork.RELEASE) if e.name not in self.caught_up]

    def _lacks_release(self) -> bool:
        """A machine that this run has left out may have no release either."""
        machines = app_machines(self.here.config)
        released = {host.name for host, _ in self.planned} - {*self._waiting()}
        return bool(machines) and released.isdisjoint(machines)

    def _command(self, verb: str) -> str:
        return f"flightmode {verb} --config {typed(self.here.path.absolute())}"

    async def _catch_up(self) -> None:
        if any(host.app_files for host, _ in self.planned):
            names = await catch_up(self.here, report=self.report, lost=self.lost)
            self.caught_up = [*self.caught_up, *names]

    async def _failing_first(self, hosts: list[Wanted]) -> list[Wanted]:
        """A machine that is down or was interrupted goes first: customers need the others."""
        if len(hosts) < 2:
            return hosts
        check = scripts.check(self.here.config, within_s=0, is_steady=False, units=())
        probe = f"[ ! -e {BEFORE} ] && {check}"
        async with remotes_of(self.here, hosts) as remotes:
            serves = {name: (await link.run(probe)).status == 0 for name, link in remotes.items()}
        return sorted(hosts, key=lambda host: serves[host.name])

    async def _change(self, host: Wanted, spared: Sequence[str]) -> None:
        """Give one machine its new settings, or else its previous ones."""
        files = tuple(replace(e, path=f"{NEXT}/{basename(e.path)}") for e in host.app_files)
        try:
            await self._drained(
                host,
                Step("save the application's settings", app_commands.BEGIN),
                Step("upload its new settings", files=files),
                Step("install its new settings", app_commands.install_from(NEXT), lasts=True),
                _RESTART,
            )
        except DeployUnfinished:
            raise
        except (ReleaseUnhealthy, StepFailed) as failure:
            why = failure.message.partition("\nNo further machine")[0]
            self.report(Caution(f"{host.name}: the new settings fail, so it gets the old ones."))
            lines = [why, await self._take_back(host)]
            lines += [f"Not changed: {', '.join(spared)}."] if spared else []
            lines.append("Correct [app] or its secrets file, and repeat the command.")
            raise AppChangeFailed("\n".join(lines), hint=self._command("provision")) from None
        await self._run(host, _END)

    async def _take_back(self, host: Wanted) -> str:
        """Restore the previous settings, and say how that has ended."""
        back = Step("restore the previous settings", app_commands.install_from(BEFORE), lasts=True)
        try:
            # The workers that flightmode.toml names may not exist with these settings.
            await self._drained(host, back, _RESTART, _END, units=[WEB_UNIT])
        except FlightmodeError as failure:
            why = " ".join(line.strip("| ") for line in failure.message.splitlines()[:2])
            state = " It may still be drained." if self.here.config.entry.domains else ""
            return f"Going back to the previous settings has failed too: {why}.{state}"
        return f"{host.name} has its previous settings again, and is healthy."

    async def _drained(
        self, host: Wanted, *steps: Step, units: Sequence[str] | None = None
    ) -> None:
        await restart(
            self.here,
            host.name,
            lambda: self._run(host, *steps),
            report=self.report,
            lost=self.lost,
            units=units,
        )

    async def _run(self, host: Wanted, *steps: Step) -> None:
        async with remotes_of(self.here, [host]) as remotes:
            await carry_out([Plan(host.name, (), steps)], remotes, NOTHING_NEW, self.report)
