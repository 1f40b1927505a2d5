"""Verifies over SSH which release each process really runs."""

import asyncio
import time
from collections.abc import Collection, Mapping, Sequence

from flightmode.errors import StepFailed, typed
from flightmode.operations.clients.ssh import remotes_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Caution, Report
from flightmode.provision.desired import Wanted
from flightmode.provision.processes import Running, problems, read, script
from flightmode.remote.port import Remote

SETTLES_S = 15.0
"""How long a process may take to start, and a replaced proxy to exit."""
_LOOK_WITHIN_S = 60.0
_POLL_S = 0.5


async def running_on(remote: Remote, host: Wanted) -> Running:
    """One look at the host's processes.  Raises HostUnreachable, HostRefused."""
    answer = await remote.run(f"{script(host)}\necho end", within_s=_LOOK_WITHIN_S)
    if answer.out.split()[-1:] != ["end"]:
        return Running(unknown=frozenset(host.units))
    return read(answer.out)


async def settled_on(
    remote: Remote, host: Wanted, spared: Collection[str] = (), within_s: float = SETTLES_S
) -> Running:
    """The host's processes once all run the installed release, or at the end of `within_s`."""
    until_s = time.monotonic() + within_s
    while True:
        found = await running_on(remote, host)
        is_settled = not (found.replaced or problems(host, found, found.installed, spared=spared))
        if is_settled or time.monotonic() >= until_s:
            return found
        await asyncio.sleep(_POLL_S)


async def verify_release(
    here: ClusterDir,
    hosts: Sequence[Wanted],
    release: str,
    report: Report,
    *,
    spared: Collection[str] = (),
) -> None:
    """Return only if every process was seen to run the release.

    `spared`: names of processes that the command does not restart.
    Raises StepFailed, HostUnreachable, HostRefused.
    """
    async with remotes_of(here, hosts) as remotes:
        found = await asyncio.gather(*(settled_on(remotes[h.name], h, spared) for h in hosts))
    running = {host.name: each for host, each in zip(hosts, found, strict=True)}
    upgrade = f"flightmode upgrade --config {typed(here.path)}"
    for text in cautions(running, release, spared, upgrade):
        report(Caution(text))
    wrong = [
        f"{host.name}: {text}"
        for host in hosts
        for text in problems(host, running[host.name], release, spared=spared)
    ]
    if wrong:
        text = "\n  ".join((f"not every process was seen to run {release}:", *wrong))
        raise StepFailed(text, hint=upgrade)


def cautions(
    running: Mapping[str, Running], release: str, spared: Collection[str], upgrade: str
) -> list[str]:
    """A sentence for each process that runs another release for a good reason."""
    found = []
    for name, host in running.items():
        found += [
            f"{name}: a proxy of {each.release} still serves clients that could not move to the "
            "new one. It exits when they have disconnected"
            for each in host.replaced
            if each.release != release
        ]
        found += [
            f"{name}: its {each.name} still runs {each.release}. To replace it: {upgrade}"
            for each in host.behind(release)
            if each.name in spared
        ]
    return found
