"""Moves the customers away from entry machines that are about to leave the cluster."""

import shlex
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from flightmode.config.derived.derive_entry_site import site_of
from flightmode.errors import HostKeyChanged, HostRefused, HostUnreachable, RequestRefused
from flightmode.model.web.entry import concrete_host_name
from flightmode.model.web.entry_controller_settings import DIRECTORY, HAPROXY, SETTINGS
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.parts.entry.drain.temporary import drain_for_operation
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.remote.port import RemoteHost

_STOPPED: Final = "stopped"
_LOOK: Final = (
    f"case $(systemctl is-active {HAPROXY}) in inactive | failed) echo {_STOPPED} ;; "
    f"*) cat {DIRECTORY}/{SETTINGS} ;; esac"
)


@asynccontextmanager
async def drain_leaving_machines(
    cluster_dir: ClusterDir, machines: Sequence[str], access: ClusterAccess, report: Report
) -> AsyncIterator[None]:
    """Drain those of these machines that have an entry.  They stay drained until `end_operation_drain`.

    Raises RequestRefused if customers need them, and EntryUnfinished.
    """
    for name in machines:
        await _check_out_of_user_dns(cluster_dir, name, machines, access, report)
    async with AsyncExitStack() as stack:
        for name in machines:
            away = drain_for_operation(cluster_dir, name, again="the same command again", report=report)
            await stack.enter_async_context(away)
        yield


async def _check_out_of_user_dns(
    cluster_dir: ClusterDir, name: str, leaving: Sequence[str], access: ClusterAccess, report: Report
) -> None:
    """Raise RequestRefused if records that the user keeps may lead to this machine.

    A drain does not change them.  So a move would end with no address that works.
    """
    site = site_of(cluster_dir.config)
    if site is None or site.ttl_s is not None or site.floating is not None:
        return
    going = [address for address, machine in site.machine_by_address.items() if machine == name]
    staying = [address for address, machine in site.machine_by_address.items() if machine not in leaving]
    if not going:
        return
    if not staying:
        report(Caution(f"{name} has the only web entry. Point your domains at its successor."))
        return
    host = load_desired_host(cluster_dir, name)
    try:
        async with access.connect_to_hosts(cluster_dir, [host]) as remotes:
            if await is_haproxy_stopped(remotes[name]):
                return
            reasons = await find_domains_pointing_here(remotes[name], site.domains, going, staying)
    except HostUnreachable, HostRefused, HostKeyChanged:
        report(Caution(f"Remove {' and '.join(going)} of {name} from your DNS records."))
        return
    if reasons:
        listed = "".join(f"\n  {reason}" for reason in reasons)
        raise RequestRefused(
            f"{name} was not changed, because customers may still connect to it:{listed}\n"
            f"Point your domains only at {', '.join(staying)}, wait for the TTL, and type the "
            f"command again.\n{format_force_hint(cluster_dir, host)}",
            hint="flightmode entry",
        )


async def is_haproxy_stopped(link: RemoteHost) -> bool:
    """Whether the machine's HAProxy is stopped, so that no customer can lose anything there."""
    return (await link.run(_LOOK)).out.strip() == _STOPPED


async def find_domains_pointing_here(
    link: RemoteHost, domains: Sequence[str], going: Collection[str], staying: Collection[str]
) -> list[str]:
    """Ask the machine's resolver which domains may lead to it.  The user keeps these records."""
    reasons = []
    for domain in domains:
        answer = await link.run(shlex.join(["getent", "ahosts", concrete_host_name(domain)]))
        resolved = {*answer.out.split()}
        named = resolved & {*going} - {*staying}
        if answer.status != 0:
            reasons.append(f"{domain} could not be looked up")
        elif resolved.isdisjoint((*going, *staying)):
            reasons.append(f"{domain} has no entry's address: a CDN in front may still use this one")
        reasons += [f"{domain} still has {address}: remove that DNS record" for address in sorted(named)]
    return reasons


def format_force_hint(cluster_dir: ClusterDir, host: DesiredHost) -> str:
    """Say how the user can have an entry removed although customers may come."""
    return f"To remove it anyway, first run: ssh {cluster_dir.ssh_arguments(host.host)} systemctl stop {HAPROXY}"
