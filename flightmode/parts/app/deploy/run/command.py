"""`flightmode run`: chooses a machine, runs the user's command there, and returns its exit status."""

import asyncio
import os
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Final

from flightmode.config.derived.app_machine_selection import app_machines
from flightmode.errors import (
    CommandCutOff,
    CommandNotStarted,
    FlightmodeError,
    HostUnreachable,
    NoMachineToRunOn,
    RequestWrong,
)
from flightmode.model.app.app_paths import STAGING
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.deploy.run import scripts
from flightmode.parts.app.deploy.run.placement import OneOffCandidate, choose_machine, find_newest_record
from flightmode.parts.app.deploy.run.scripts import OneOffRun
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import SshLink, run_on_each
from flightmode.parts.app.machines.state import DeployMachineState
from flightmode.parts.app.machines.unit_scripts import check_health
from flightmode.process.background_tasks import start_reported_task
from flightmode.provision.desired.desired_state import PROXY
from flightmode.remote.local import LocalHost
from flightmode.remote.port import CommandStreams, InteractiveHost
from flightmode.remote.ssh import SshHost
from flightmode.remote.terminal import SshShell, has_terminal

Connect = Callable[[ClusterDir, str], Awaitable[InteractiveHost]]

_RENEW_S: Final = scripts.LEASE_S / 6
_ANSWER_S: Final = 60.0


async def connect_shell(cluster_dir: ClusterDir, name: str) -> InteractiveHost:
    """Connect to a machine, unless the command was typed on it."""
    if cluster_dir.is_installed:
        return LocalHost(name)
    return SshShell(await SshHost.connect(name, cluster_dir.host_of(name), ssh_login_of(cluster_dir, name)))


async def run_command(
    cluster_dir: ClusterDir, words: Sequence[str], named: str | None, report: Report, connect: Connect = connect_shell
) -> int:
    """Run the command at most once, on the machine `named` or else on the best one, and return its exit status.

    Raises CommandCutOff if it may have run.  After any other error it has not.
    """
    names = _list_machines(cluster_dir, named)
    shells: dict[str, InteractiveHost] = {}
    failures: dict[str, FlightmodeError] = {}
    async with AsyncExitStack() as stack:

        async def inspect(name: str) -> OneOffCandidate | None:
            try:
                shells[name] = await connect(cluster_dir, name)
                stack.push_async_callback(shells[name].close)
                async with asyncio.timeout(_ANSWER_S):
                    return await _inspect_machine(cluster_dir, name, shells[name], report, is_alone=len(names) == 1)
            except FlightmodeError as failure:
                failures[name] = failure
            except TimeoutError:
                failures[name] = HostUnreachable(f"{name} gave no answer in {_ANSWER_S:.0f} s")
            return None

        answers = await run_on_each(names, inspect)
        candidates = [candidate for candidate in answers.values() if candidate is not None]
        if not candidates and len(names) == 1:
            raise failures[names[0]]
        instance = cluster_dir.config.app.instance
        deploy_command = "flightmode deploy --staging" if instance == STAGING else "flightmode deploy"
        machine, release = _choose_and_report_machine(
            candidates, failures, report, deploy_command, is_named=named is not None
        )
        if has_terminal():
            report(f"running on {machine.name}, in release {release}")
        run = OneOffRun(instance, release, secrets.token_hex(6), is_current=release == machine.current)
        return await _run_on_machine(cluster_dir, machine.name, shells[machine.name], run, words)


def _list_machines(cluster_dir: ClusterDir, named: str | None) -> Sequence[str]:
    """Return the machines to choose from.  On a machine that is only itself, because it has no SSH key for others."""
    names = app_machines(cluster_dir.config)
    if not names:
        raise RequestWrong(f"{cluster_dir.path} has no [app]", hint="flightmode deploy --help")
    if named is not None and named not in names:
        text = f"{named!r} runs no application; choose from: {', '.join(names)}"
        raise RequestWrong(text, hint="flightmode run --help")
    if not cluster_dir.is_installed:
        return names if named is None else [named]
    own_machine = cluster_dir.find_own_machine()
    has_app = own_machine in (None, *names) and os.path.exists(cluster_dir.config.app.instance.run_script)
    if named not in (None, own_machine) or not has_app:
        alternatives = named or " or ".join(names)
        text = f"this machine can't run it: type the command on your own computer, or on {alternatives}"
        raise RequestWrong(text, hint="flightmode run --help")
    return [own_machine or "this machine"]


async def _inspect_machine(
    cluster_dir: ClusterDir, name: str, shell: InteractiveHost, report: Report, *, is_alone: bool
) -> OneOffCandidate:
    machines = DeployMachines(cluster_dir.config, {name: SshLink(cluster_dir.config, shell)}, report)
    await machines.read_state()
    if is_alone:
        # The checks below only rank the machines.
        return OneOffCandidate(machines.seen[name], machines.record, has_proxy=True, is_healthy=True)
    units = [cluster_dir.config.app.instance.web_unit]
    health_check = check_health(cluster_dir.config, within_s=0, is_steady=False, units=units)
    proxy, health = await asyncio.gather(shell.run(f"systemctl is-active {PROXY}"), shell.run(health_check))
    return OneOffCandidate(
        machines.seen[name], machines.record, has_proxy=proxy.status == 0, is_healthy=health.status == 0
    )


def _choose_and_report_machine(
    candidates: Sequence[OneOffCandidate],
    failures: Mapping[str, FlightmodeError],
    report: Report,
    deploy_command: str,
    *,
    is_named: bool,
) -> tuple[DeployMachineState, str]:
    """Choose the machine and the release, and report what is unusual.  Raises NoMachineToRunOn."""
    record = find_newest_record(candidates)
    chosen = choose_machine(candidates)
    if chosen is None and is_named and candidates[0].machine.current:
        chosen = candidates[0].machine
    problems = [failure.message for failure in failures.values()]
    if chosen is None:
        machines = [candidate.machine for candidate in candidates]
        releases = [f"{machine.name} has {machine.current or 'no release'}" for machine in machines]
        wanted = f"the release {record.good}" if record.good else "a built release"
        text = "\n".join((f"no machine that answers has {wanted}:", *releases, *problems))
        if not record.good and not problems:
            text += "\nDeploy first. Once the build has succeeded, `run` works even if the rest of the deploy fails."
        raise NoMachineToRunOn(text, hint=next((failure.hint_text for failure in failures.values()), deploy_command))
    for problem in problems:
        report(Caution(f"{problem}. The command runs on {chosen.name}."))
    # Use the machine's own copy of the record, so that no other machine can choose the code that it runs.
    failed_first = next(candidate.record.failed_first for candidate in candidates if candidate.machine is chosen)
    release = failed_first if failed_first in chosen.built else chosen.current
    if release != record.good:
        report(Caution(f"The command runs on {chosen.name} in release {release}, whose deploy has not succeeded."))
    return chosen, release


async def _run_on_machine(
    cluster_dir: ClusterDir, name: str, shell: InteractiveHost, run: OneOffRun, words: Sequence[str]
) -> int:
    async with shell.open_command_streams(scripts.hold_lease(run)) as lease:
        lease.write(scripts.encode_command(run, [*map(os.fsencode, words)]))
        lines = await _read_until(lease, scripts.READY)
        if lines[-1:] != [scripts.READY]:
            cause = b"".join(lines).decode(errors="replace").strip() or "it gave no answer"
            raise CommandNotStarted(f"{name} did not start the command: {cause}")
        renewal = start_reported_task(_keep_renewing_lease(lease))
        try:
            start_command = scripts.start_command(cluster_dir.config, run, has_terminal=has_terminal())
            await shell.run_attached(start_command, lambda: lease.write(scripts.INTERRUPT))
        except HostUnreachable as failure:
            raise _build_cut_off_error(failure.message) from None
        finally:
            renewal.cancel()
        lease.write(scripts.REPORT)
        lines = await _read_until(lease, scripts.OUTCOME.encode())
    outcome = b"".join(lines[-1:]).decode(errors="replace").strip()
    if outcome == scripts.OUTCOME:
        hint = f"sudo journalctl --unit={run.unit}"
        if not cluster_dir.is_installed:
            hint = f"ssh {cluster_dir.ssh_arguments(cluster_dir.host_of(name))} journalctl --unit={run.unit}"
        text = f"systemd on {name} could not start the command in its sandbox"
        raise CommandNotStarted(text, hint=hint)
    status = outcome.removeprefix(scripts.OUTCOME)
    if not (status.isascii() and status.isdigit()):
        raise _build_cut_off_error(f"{name} did not report how the command ended")
    return int(status)


async def _read_until(lease: CommandStreams, prefix: bytes) -> list[bytes]:
    """Return the lease's output up to the first line with this prefix, or all of it if the lease is lost."""
    lines = list[bytes]()
    with suppress(HostUnreachable, TimeoutError):
        async with asyncio.timeout(_ANSWER_S):
            while line := await lease.read_line():
                lines.append(line)
                if line.startswith(prefix):
                    break
    return lines


async def _keep_renewing_lease(lease: CommandStreams) -> None:
    while True:
        await asyncio.sleep(_RENEW_S)
        lease.write(scripts.RENEW)


def _build_cut_off_error(cause: str) -> CommandCutOff:
    return CommandCutOff(
        f"{cause}.\nThe command may have done some or all of its work, and was not repeated. "
        f"If it still runs, its machine stops it within {scripts.LEASE_S} s."
    )
