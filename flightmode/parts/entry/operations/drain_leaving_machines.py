"""Moves the customers away from entry machines that are about to leave the cluster."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

from flightmode.config.derived.derive_entry_site import site_of
from flightmode.errors import HostKeyChanged, HostRefused, HostUnreachable, RequestRefused
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.nodes.reinstall import load_desired_host
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.parts.entry.operations.remove_entries import (
    find_domains_pointing_here,
    format_force_hint,
    is_haproxy_stopped,
)
from flightmode.parts.entry.operations.temporary_drain import drain_for_operation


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
        listed = "".join(f"\n  {each}" for each in reasons)
        raise RequestRefused(
            f"{name} was not changed, because customers may still connect to it:{listed}\n"
            f"Point your domains only at {', '.join(staying)}, wait for the TTL, and type the "
            f"command again.\n{format_force_hint(cluster_dir, host)}",
            hint="flightmode entry",
        )
