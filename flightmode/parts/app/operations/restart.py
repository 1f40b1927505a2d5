"""Restarts the application on one machine without a pause: drain, act, check, undrain."""

from collections.abc import Awaitable, Callable, Collection, Sequence

from flightmode.config.site import possible_machines
from flightmode.errors import ReleaseUnhealthy
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Report
from flightmode.parts.app.operations import scripts
from flightmode.parts.app.operations.machines import Connect, Machines, by_ssh, reached
from flightmode.parts.app.operations.traffic import Traffic, traffic_of

Act = Callable[[], Awaitable[object]]


async def restart(
    here: ClusterDir,
    machine: str,
    act: Act,
    *,
    report: Report,
    lost: Collection[str] = (),
    connect: Connect = by_ssh,
    units: Sequence[str] | None = None,
) -> None:
    """Call `act`, which restarts the application there, while the machine is drained.

    On a machine without a release it only calls `act`.  After a failure the machine stays drained,
    until `restart`, `catch_up` or a deploy finds it healthy.  Raises DeployBusy, DeployUnfinished,
    ReleaseUnhealthy, and what `act` raises.  `units` are checked instead of those of [app].
    """
    others = [each for each in possible_machines(here.config) if each != machine]
    async with (
        reached(here, connect, report, optional=others, lost=lost) as machines,
        machines.locked(),
    ):
        current = machines.seen[machine].current
        if not current:
            await act()
            return
        # A machine that was left out of a deploy must stay drained until it has caught up.
        is_behind = current != machines.record.good and machine in machines.record.drained
        # A new machine without a release can't take the customers over.
        is_alone = not any(each.current for each in machines.present if each.name != machine)
        async with traffic_of(here, machines) as traffic:
            await traffic.take_out(machine, is_up=True, at_any_cost=is_alone)
            await act()
            units = scripts.units_of(here.config) if units is None else units
            await bring_back(machines, traffic, machine, units, undrain=not is_behind)


async def bring_back(
    machines: Machines,
    traffic: Traffic,
    machine: str,
    units: Sequence[str],
    *,
    undrain: bool = True,
) -> None:
    """Check the health page and these units, and undrain.  Raises ReleaseUnhealthy."""
    config = machines.config
    check = scripts.check(config, within_s=config.app.start_s, is_steady=True, units=units)
    problem = await machines.judge(machine, check)
    if not problem:
        machines.report(f"{machine}: the application is healthy")
        problem = await traffic.put_back(machine, is_up=True) if undrain else ""
    if problem:
        quoted = "".join(f"\n  | {line}" for line in problem.splitlines())
        raise ReleaseUnhealthy(
            f"the application on {machine} is not healthy:{quoted}\n"
            "No further machine was changed. Repair the cause, and repeat the command."
        )
