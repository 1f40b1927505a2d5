"""Verifies over SSH which release each process really runs."""

import asyncio
from collections.abc import Collection, Mapping, Sequence

from flightmode.errors import StepFailed
from flightmode.operations.clients.ssh import connect_to_hosts
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.polling import Poll
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.facts.probe_process_releases import (
    HostProcesses,
    describe_outdated,
    parse_process_probe,
    render_process_probe,
)
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh

SETTLES_S = 15.0
"""How long a process may take to start, and a replaced proxy to exit."""
_LOOK_WITHIN_S = 60.0
_POLL_S = 0.5


async def read_running_releases(remote: RemoteHost, host: DesiredHost) -> HostProcesses:
    """One look at the host's processes.  Raises HostUnreachable, HostRefused."""
    answer = await remote.run(f"{render_process_probe(host)}\necho end", within_s=_LOOK_WITHIN_S)
    if answer.out.split()[-1:] != ["end"]:
        return HostProcesses(unknown=frozenset(host.units))
    return parse_process_probe(answer.out)


async def wait_for_installed_release(
    remote: RemoteHost, host: DesiredHost, spared: Collection[str] = (), within_s: float = SETTLES_S
) -> HostProcesses:
    """The host's processes once all run the installed release, or at the end of `within_s`."""
    async for _ in Poll(within_s, _POLL_S):
        found = await read_running_releases(remote, host)
        if not (found.draining_proxies or describe_outdated(host, found, found.installed, spared=spared)):
            break
    return found


async def verify_release(
    cluster_dir: ClusterDir, hosts: Sequence[DesiredHost], release: str, report: Report, *, spared: Collection[str] = ()
) -> None:
    """Return only if every process was seen to run the release.

    `spared`: names of processes that the command does not restart.
    Raises StepFailed, HostUnreachable, HostRefused.
    """
    async with connect_to_hosts(cluster_dir, hosts) as remotes:
        found = await asyncio.gather(*(wait_for_installed_release(remotes[h.name], h, spared) for h in hosts))
    running = {host.name: each for host, each in zip(hosts, found, strict=True)}
    upgrade = sh(t"flightmode upgrade --config {cluster_dir.path}")
    for text in list_release_warnings(running, release, spared, upgrade):
        report(Caution(text))
    wrong = [
        f"{host.name}: {text}"
        for host in hosts
        for text in describe_outdated(host, running[host.name], release, spared=spared)
    ]
    if wrong:
        text = "\n  ".join((f"not every process was seen to run {release}:", *wrong))
        raise StepFailed(text, hint=upgrade)


def list_release_warnings(
    running: Mapping[str, HostProcesses], release: str, spared: Collection[str], upgrade: str
) -> list[str]:
    """A sentence for each process that runs another release for a good reason."""
    found = []
    for name, host in running.items():
        found += [
            f"{name}: a proxy of {each.release} still serves clients that could not move to the "
            "new one. It exits when they have disconnected"
            for each in host.draining_proxies
            if each.release != release
        ]
        found += [
            f"{name}: its {each.name} still runs {each.release}. To replace it: {upgrade}"
            for each in host.list_outdated(release)
            if each.name in spared
        ]
    return found
