"""Tries the ports between the machines, before the cluster is changed."""

import asyncio
import secrets
from collections.abc import Callable, Mapping, Sequence

from flightmode.config import Config
from flightmode.errors import HostUnfit
from flightmode.operations.checks.network_latency import check_round_trips
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.provision.apply import run_plans
from flightmode.provision.commands.apt_install import install_command
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.network import port_probe
from flightmode.provision.network.port_check import PortRoundTrip, RequiredPort, judge_all_probes, list_required_ports
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.step import HostPlan, ProvisionStep
from flightmode.remote.port import RemoteHost

_WITHIN_S = 120.0


async def check_ports(
    config: Config,
    hosts: Sequence[DesiredHost],
    remotes: Mapping[str, RemoteHost],
    report: Report,
    *,
    is_preview: bool = False,
) -> tuple[PortRoundTrip, ...]:
    """Try each port that one of these machines needs on another, and return the round trips.

    A machine without Python gets it first.  A preview installs nothing, and leaves those ports unknown.
    Raises HostUnfit if a port to or from a new machine is closed, or if a new node is too far away.
    Raises HostUnreachable, StepFailed.
    """
    needs = list_required_ports(config, hosts)
    if not needs:
        return ()
    seen = await _probe_ports(needs, hosts, remotes)
    if not is_preview and (bare := [name for name in seen if seen[name].lacks_python]):
        report(f"installing python3 on {', '.join(bare)}, to try the ports")
        step = ProvisionStep("install python3", install_command(["python3"]))
        # The step's own progress would show the machine as done.
        await run_plans([HostPlan(name, (), (step,)) for name in bare], remotes, NOTHING_NEW, lambda _: None)
        seen = await _probe_ports(needs, hosts, remotes)
    found = judge_all_probes(needs, seen)
    for words in found.cautions:
        report(Caution(words))
    if found.refusals:
        raise HostUnfit("\n  ".join(found.refusals), changed_nothing=True)
    report(found.summary)
    new = [name for name in seen if seen[name].is_new]
    check_round_trips(config, found.trips, new, report, tried=seen)
    return found.trips


async def _probe_ports(
    needs: Sequence[RequiredPort], hosts: Sequence[DesiredHost], remotes: Mapping[str, RemoteHost]
) -> dict[str, port_probe.PortProbeReport]:
    run, first = f"flightmode-{secrets.token_hex(8)}", secrets.choice(port_probe.FIRST_PORTS)
    said = {each.name: "" for each in hosts}

    def watch(name: str) -> str:
        ports = dict.fromkeys(each.port for each in needs if each.target.name == name)
        return port_probe.start_watcher_command(run, first, ports)

    def send(name: str) -> str:
        targets = [(each.target.host, each.port) for each in needs if each.source.name == name]
        return port_probe.send_probes_command(run, first, [*said].index(name), targets)

    async def on(name: str, command: Callable[[str], str]) -> None:
        ran = await remotes[name].run(command(name), within_s=_WITHIN_S)
        said[name] += f"{ran.out}\n"

    try:
        for command in (watch, send):
            await asyncio.gather(*(on(name, command) for name in said))
    finally:
        # End the watchers even after a failure, or the next run would find its ports taken.
        await asyncio.gather(*(on(n, lambda _: port_probe.collect_results_command(run)) for n in said))
    return {name: port_probe.parse_probe_output(text) for name, text in said.items()}
