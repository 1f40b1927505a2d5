"""Gives the application's machines an edited environment, one at a time, and restores the old one on failure."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from os.path import basename
from typing import Final

from flightmode.config import Config, parse_config
from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.errors import (
    AppChangeFailed,
    DeployUnfinished,
    FlightmodeError,
    ReleaseMisconfigured,
    ReleaseUnhealthy,
    RequestWrong,
)
from flightmode.model.app.app_paths import ENVIRONMENT, WEB_UNIT
from flightmode.model.hosts.durable_shell import render_durable_move
from flightmode.model.text.plural import join_first_names
from flightmode.operations.checks.flight_guard import require_no_flight
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.deploy.drains import DeployTraffic, connect_to_nodes, hurry_entries, open_traffic
from flightmode.parts.app.deploy.provision import settings_scripts
from flightmode.parts.app.deploy.provision.check_settings import UNFINISHED, find_environment_faults, read_app_files
from flightmode.parts.app.deploy.restart import restart_locked_machine
from flightmode.parts.app.deploy.rules.next_step import sort_idle_first
from flightmode.parts.app.deploy.variables.edit import VariableEdit
from flightmode.parts.app.deploy.variables.host_configs import HostConfigs
from flightmode.parts.app.machines import steps
from flightmode.parts.app.machines.deploy_machines import DeployMachines, connect_machines
from flightmode.parts.app.machines.links import Connect, connect_by_ssh, failure_output, run_on_each, try_on_each
from flightmode.parts.app.machines.provision.environment import (
    build_app_environment,
    parse_environment_file,
    render_environment_file,
)
from flightmode.parts.app.machines.provision.units import render_app_units
from flightmode.shell_template import sh

_MOST_NAMES_SHOWN: Final = 8


@dataclass(frozen=True, slots=True)
class VariableResult:
    """Where the application has the variables now."""

    machines: tuple[str, ...] = ()
    """Empty if no machine is provisioned yet."""
    changed: tuple[str, ...] = ()
    restarted: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class _InstallEnvironment(steps.LockedStep):
    """Install standard input as the environment.  With `restarts`, save the previous files first."""

    size_bytes: int
    """To `cat`, a broken connection looks like the end of the input."""
    restarts: bool

    def render_change(self, config: Config) -> str:
        draft = f"{ENVIRONMENT}~"
        write = f"""(umask 077; cat > {draft})
[ "$(wc -c < {draft})" -eq {self.size_bytes} ]
{render_durable_move(draft, ENVIRONMENT)}"""
        return f"({settings_scripts.BEGIN})\n{write}\n{settings_scripts.RESTART}" if self.restarts else write


@dataclass(frozen=True, slots=True)
class _DeleteSavedFiles(steps.LockedStep):
    """End the change on a machine that is healthy."""

    def render_change(self, config: Config) -> str:
        return settings_scripts.END


@dataclass(frozen=True, slots=True)
class _InstalledApp:
    """What a machine had before this change, or before one that was interrupted."""

    environment: bytes = field(repr=False)
    units: Mapping[str, bytes]
    is_unfinished: bool


async def change_variables(
    edit: VariableEdit,
    report: Report,
    *,
    during_flight: bool = False,
    despite_findings: bool = False,
    connect: Connect = connect_by_ssh,
) -> VariableResult:
    """Save the edit, and give it to the running application.  It continues if it is repeated.

    Raises RequestWrong, ReleaseMisconfigured, DeployBusy or an error of SSH before any change.  Raises AppChangeFailed
    after going back, and DeployUnfinished if a machine or a drain fails on the way.
    """
    cluster_dir = edit.after
    async with aclosing(HostConfigs(cluster_dir, connect)) as configs:
        _, flight = await asyncio.gather(configs.read(), _find_flight(cluster_dir, during_flight=during_flight))
        _refuse_silent_machines(cluster_dir, configs)
        if not configs.failures and not any(configs.texts.values()):
            edit.save()
            return VariableResult()
        if flight is not None:
            raise flight
        _refuse_other_machines(cluster_dir, configs)
        async with (
            connect_machines(cluster_dir, connect, report) as machines,
            machines.hold_lock(),
            open_traffic(cluster_dir, machines) as traffic,
        ):
            result = await _VariableRollout(edit, machines, traffic).run(despite_findings=despite_findings)
            await configs.write(edit.edit_toml, report)
        return result


async def _find_flight(cluster_dir: ClusterDir, *, during_flight: bool) -> FlightmodeError | None:
    """Return why a flight or a drill forbids the change.  Also have the entries poll faster, for the first drain."""
    try:
        await require_no_flight(cluster_dir, during_flight=during_flight)
    except FlightmodeError as refusal:
        return refusal
    # The drain reports an operator's certificate that can't be used.
    with suppress(FlightmodeError):
        async with connect_to_nodes(cluster_dir) as cluster:
            await hurry_entries(cluster)
    return None


def _refuse_silent_machines(cluster_dir: ClusterDir, configs: HostConfigs) -> None:
    """A machine that was left out would serve with the old values as soon as it is back."""
    names = app_machines(cluster_dir.config)
    for name in names:
        if failure := configs.failures.get(name):
            only = sh(t"{[f'--only={other}' for other in names if other not in configs.failures]}")
            advice = f" Or edit the file yourself, and run `flightmode provision {only}`." if only else ""
            text = f"{failure.message}.\nAll of the application's machines must answer. Repair {name} first.{advice}"
            raise type(failure)(text, hint=failure.hint_text, changed_nothing=True)


def _refuse_other_machines(cluster_dir: ClusterDir, configs: HostConfigs) -> None:
    """With a pending edit of the list of machines, one that serves might not get the change."""
    names = app_machines(cluster_dir.config)
    for text in {configs.texts[name] for name in names}:
        if not text or {*app_machines(parse_config(text, name="a machine's flightmode.toml"))} != {*names}:
            raise _build_pending_error(f"the application is not yet set up on exactly {' and '.join(names)}")


def _build_pending_error(what: str) -> RequestWrong:
    text = f"{what}.\nRun `flightmode provision` first, which applies all your edits, and then repeat this command."
    return RequestWrong(text, hint="flightmode provision --plan", changed_nothing=True)


def list_other_differences(installed: bytes, before: bytes, after: bytes, named: Sequence[str]) -> list[str]:
    """Return the variables that the environment `after` would change on a machine, but not because of this edit.

    `before` is the environment of the owner's files without the edit.
    """
    on_machine, old, new = map(parse_environment_file, (installed, before, after))
    differing = {name for name in {*on_machine, *new} if on_machine.get(name) not in (old.get(name), new.get(name))}
    # The user can set only its scheme.
    locations = {variables.get("DATABASE_URL", "").partition("://")[2] for variables in (on_machine, new)}
    return sorted(differing - {name for name in named if name != "DATABASE_URL" or len(locations) == 1})


class _VariableRollout:
    """One change, on machines that are locked."""

    def __init__(self, edit: VariableEdit, machines: DeployMachines, traffic: DeployTraffic) -> None:
        self._edit = edit
        self._machines = machines
        self._traffic = traffic
        self._report = machines.report
        home = edit.after.home
        self._before = render_environment_file(build_app_environment(edit.before.config, home))
        self._after = render_environment_file(build_app_environment(edit.after.config, home, edit.secrets_text))
        self._installed = dict[str, _InstalledApp]()
        self._restarted = list[str]()
        """The machines that may have the new environment, in the order of their restarts."""

    async def run(self, *, despite_findings: bool) -> VariableResult:
        machines = self._machines
        self._installed = await run_on_each(machines.present_names, self._read_installed)
        due = [name for name in self._installed if self._is_due(name)]
        serving = [name for name in due if machines.seen[name].current]
        if serving:
            machines.refuse_disputed_record()
            await self._traffic.refuse_without_nodes()
            await self._traffic.refuse_needless_downtime()
        if not despite_findings:
            await self._check_release(serving)
        serving = await self._sort_idle_first(serving)
        self._edit.save()
        try:
            for name in serving:
                workers = [unit for unit in self._installed[name].units if unit != WEB_UNIT]
                await self._restart(name, self._after, workers)
        except ReleaseUnhealthy as failure:
            raise await self._go_back(failure) from None
        except BaseException:
            if self._restarted:
                text = "Your files have the new values, but a machine may not."
                self._report(Caution(f"{text} To finish, repeat the command, or run `flightmode provision`."))
            else:
                self._edit.undo()
            raise
        await run_on_each({*due} - {*serving}, lambda name: self._install(name, self._after, restarts=False))
        return VariableResult(tuple(self._installed), tuple(due), tuple(self._restarted))

    async def _read_installed(self, name: str) -> _InstalledApp:
        """Raises RequestWrong if the change would install anything else there."""
        files = await read_app_files(self._machines, name)
        units = {file: content for file, content in files.items() if file.endswith(".service")}
        if basename(ENVIRONMENT) not in files or WEB_UNIT not in units:
            raise _build_pending_error(f"{name} is not set up for [app] yet")
        installed = _InstalledApp(files[basename(ENVIRONMENT)], units, UNFINISHED in files)
        wanted_units = {unit: text.encode() for unit, text in render_app_units(self._machines.config).items()}
        if installed.is_unfinished and units != wanted_units:
            raise _build_pending_error(f"a change of [app] was interrupted on {name}")
        names = self._edit.request.names
        if others := list_other_differences(installed.environment, self._before, self._after, names):
            raise _build_pending_error(
                f"{name} and your files also differ in {join_first_names(others, _MOST_NAMES_SHOWN)}.\n"
                "If that was changed from another computer, copy its flightmode.toml and secrets here"
            )
        return installed

    def _is_due(self, name: str) -> bool:
        installed = self._installed[name]
        record = self._machines.record
        is_left_drained = name in record.drained and self._machines.seen[name].current == record.good
        return installed.environment != self._after or installed.is_unfinished or is_left_drained

    async def _check_release(self, serving: Sequence[str]) -> None:
        machines = self._machines
        changing = [name for name in serving if self._installed[name].environment != self._after]
        if not changing:
            return
        name = max(changing, key=lambda name: machines.seen[name].current == machines.record.good)
        installed = self._installed[name]
        files = {**installed.units, basename(ENVIRONMENT): installed.environment}
        if findings := await find_environment_faults(machines, name, files, self._after):
            items = "\n".join(finding.format_as_item() for finding in findings)
            raise ReleaseMisconfigured(
                f"with these values, the application would be broken or unsafe:\n{items}\n"
                "If the code must change, deploy that first. To apply them anyway, add --despite-findings.",
                changed_nothing=True,
            )

    async def _sort_idle_first(self, names: list[str]) -> list[str]:
        """Customers need the machines that work, so the others restart first."""
        if len(names) < 2:
            return names
        machines = self._machines
        check = steps.CheckHealth(0.0, is_steady=False, units=())
        problems = await try_on_each(names, lambda name: machines.run_checked_step(name, check))
        return sort_idle_first(names, problems, machines.record.drained, await self._traffic.list_user_drains())

    async def _restart(self, name: str, environment: bytes, workers: Sequence[str] = ()) -> None:
        """Restart a machine, and check the web server and `workers`.  Raises ReleaseUnhealthy, DeployUnfinished."""

        async def install() -> None:
            if name not in self._restarted:
                self._restarted.append(name)
            self._report(f"{name}: restarting the application")
            await self._install(name, environment, restarts=True)

        await restart_locked_machine(self._machines, self._traffic, name, install, [WEB_UNIT, *workers])
        if problem := await self._machines.try_step(name, _DeleteSavedFiles()):
            raise DeployUnfinished(f"{name} can't delete {settings_scripts.BEFORE}:\n{problem.text}")

    async def _install(self, name: str, environment: bytes, *, restarts: bool) -> None:
        result = await self._machines.run_step(name, _InstallEnvironment(len(environment), restarts), environment)
        if result.status != 0:
            raise DeployUnfinished(f"{name} can't install {ENVIRONMENT}:\n{failure_output(result)}")

    async def _go_back(self, failure: ReleaseUnhealthy) -> AppChangeFailed:
        """Restore the owner's files and then the machines, so that `provision` can finish after an interruption."""
        self._report(Caution(f"{self._restarted[-1]}: the new values fail, so the previous ones are restored."))
        lines = [failure.message.partition("\nNo further machine")[0]]
        if edited := self._edit.undo():
            lines.append(f"{edited[0]} was edited during this command, so it keeps the new values. Correct them.")
        elif self._before == self._after:
            lines.append("Your files had these values before this command, and keep them. Set others.")
        else:
            lines.append("Your files are as they were.")
        for position, name in reversed(list(enumerate(self._restarted))):
            try:
                # The workers are not checked: the new values may have been an attempt to repair one.
                await self._restart(name, self._installed[name].environment)
            except FlightmodeError as second_failure:
                cause = " ".join(line.strip("| ") for line in second_failure.message.splitlines()[:2])
                lines.append(f"Going back has failed too: {cause}")
                lines += [f"{other} still has the new values." for other in self._restarted[:position]]
                lines.append("If several variables must change together, set them in one command.")
                return AppChangeFailed("\n".join(lines), hint="flightmode provision")
            lines.append(f"{name} has its previous values again, and its web server is healthy.")
        return AppChangeFailed("\n".join(lines), hint="flightmode logs --app")
