"""Restarts the application on one machine without a pause: drain, act, check, undrain."""

from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import replace

from flightmode.config.derived.derive_entry_site import candidate_app_machines
from flightmode.errors import ReleaseUnhealthy, RequestWrong
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.parts.app.deploy.drains import DeployTraffic, open_traffic
from flightmode.parts.app.deploy.layer_files import name_layer_files
from flightmode.parts.app.deploy.rules.next_step import sort_idle_first
from flightmode.parts.app.deploy.steps import RestartUnit
from flightmode.parts.app.machines import steps
from flightmode.parts.app.machines.deploy_machines import DeployMachines, connect_machines
from flightmode.parts.app.machines.links import Connect, connect_by_ssh, try_on_each
from flightmode.parts.app.machines.unit_scripts import list_app_units

Act = Callable[[], Awaitable[object]]


async def restart_drained(
    cluster_dir: ClusterDir,
    machine: str,
    act: Act,
    *,
    report: Report,
    lost: Collection[str] = (),
    connect: Connect = connect_by_ssh,
    units: Sequence[str] | None = None,
) -> None:
    """Call `act`, which restarts the application there, while the machine is drained.

    On a machine without a release it only calls `act`.  After a failure the machine stays drained,
    until `restart_drained`, `catch_up` or a deploy finds it healthy.  Raises DeployBusy, DeployUnfinished,
    ReleaseUnhealthy, and what `act` raises.  `units` are checked instead of those of [app].
    """
    others = [name for name in candidate_app_machines(cluster_dir.config) if name != machine]
    async with (
        connect_machines(cluster_dir, connect, report, optional=others, lost=lost) as machines,
        machines.hold_lock(),
    ):
        if not machines.seen[machine].current:
            await act()
            return
        machines.refuse_disputed_record()
        async with open_traffic(cluster_dir, machines) as traffic:
            units = list_app_units(cluster_dir.config) if units is None else units
            await restart_locked_machine(machines, traffic, machine, act, units)


async def restart_locked_machine(
    machines: DeployMachines, traffic: DeployTraffic, machine: str, act: Act, units: Sequence[str]
) -> None:
    """Like `restart_drained`, for a machine that is locked and has a release."""
    await name_layer_files(machines, [machine])
    # A machine that was left out of a deploy must stay drained until it has caught up.
    is_behind = machines.seen[machine].current != machines.record.good and machine in machines.record.drained
    # A new machine without a release can't take the customers over.
    is_alone = not any(other.current for other in machines.present if other.name != machine)
    await traffic.drain_machine(machine, is_up=True, at_any_cost=is_alone)
    await act()
    await check_and_undrain(machines, traffic, machine, units, undrain=not is_behind)


async def restart_everywhere(machines: DeployMachines, traffic: DeployTraffic, units: Sequence[str]) -> tuple[str, ...]:
    """Restart these units on each locked machine that has a release, and return these machines.

    Raises ReleaseUnhealthy at the first machine that does not recover, and leaves the others alone.
    """
    record = machines.record
    # A machine that was left out of a deploy must stay drained until it has caught up.
    names = [machine.name for machine in machines.present if machine.current and machine.current == record.good]
    if not names:
        raise RequestWrong("no machine that answers has the current release", hint="flightmode status")
    await name_layer_files(machines, names, unit=units[0] if len(units) == 1 else "")
    check = steps.CheckHealth(0.0, is_steady=False, units=())
    problems = await try_on_each(names, lambda name: machines.run_checked_step(name, check))
    web_unit = machines.instance.web_unit
    is_web = web_unit in units
    workers = [unit for unit in units if unit != web_unit]
    for name in sort_idle_first(names, problems, record.drained, await traffic.list_user_drains()):
        if is_web:
            await traffic.drain_machine(name, is_up=name not in problems)
        for unit in units:
            machines.report(f"{name}: restarting {unit}")
            if problem := await machines.try_step(name, RestartUnit(unit)):
                machines.report(Caution(f"{name}: {problem.text}"))
        # The check takes its first unit for the web server.
        await check_and_undrain(machines, traffic, name, [web_unit, *workers], undrain=is_web)
    return tuple(names)


async def check_and_undrain(
    machines: DeployMachines, traffic: DeployTraffic, machine: str, units: Sequence[str], *, undrain: bool = True
) -> None:
    """Check the health page and these units, and undrain.  Raises ReleaseUnhealthy.

    As in a deploy, customers return while the workers have yet to show that they stay up.
    """
    check = steps.CheckHealth(machines.config.app.start_s, is_steady=True, units=tuple(units))
    defers_wait = undrain and len(units) > 1
    problem = await machines.run_checked_step(machine, replace(check, defers_wait=defers_wait))
    if problem is None:
        machines.report(f"{machine}: the application is healthy")
        if undrain:
            problem = await traffic.undrain_machine(machine, is_up=True)
    if problem is None and defers_wait:
        machines.report(f"{machine}: checking that the workers stay up")
        problem = await machines.run_checked_step(machine, replace(check, resumes_wait=True))
    if problem:
        quoted = "".join(f"\n  | {line}" for line in problem.text.splitlines())
        raise ReleaseUnhealthy(
            f"the application on {machine} is not healthy:{quoted}\n"
            "No further machine was changed. Repair the cause, and repeat the command."
        )
