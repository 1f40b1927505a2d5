"""Removes the web entry from machines that flightmode.toml no longer names as entries."""

import shutil
from collections.abc import Sequence

from flightmode.config.derived.derive_entry_site import site_of
from flightmode.errors import EntryUnfinished, NoEntry, RecordUnreadable
from flightmode.model.web.entry import EntrySite
from flightmode.model.web.entry_controller_settings import DIRECTORY, SETTINGS, EntrySettings
from flightmode.operations.clients.ssh import connect_to_hosts
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.rollout.hooks import Rollout
from flightmode.parts.entry.drain.leaving_machines import _LOOK, _STOPPED, find_domains_pointing_here, format_force_hint
from flightmode.parts.entry.drain.rules.removal import list_removal_waits
from flightmode.parts.entry.haproxy.provision.files import entry_tls_dir
from flightmode.parts.entry.provision.plan import plan_entry_removal
from flightmode.parts.entry.state.node_requests import fetch_overview, wait_for_rule
from flightmode.parts.entry.state.rules.overview import client_cache_time_s, dns_change_time_s
from flightmode.provision.apply import run_plans
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh
from flightmode.store import codec


def raise_if_entry_kept(rollout: Rollout) -> None:
    """Raise EntryUnfinished if an entry is left.  After success, users delete its machine."""
    if rollout.kept:
        raise EntryUnfinished(
            f"customers may still connect to the web entry on {' and '.join(rollout.kept)}, so it "
            "was not removed: see above. Everything else is done",
            hint=sh(t"flightmode provision --config {rollout.cluster_dir.path}"),
        )


async def remove_entries(rollout: Rollout) -> int:
    """Remove the entries that the plans give up, and return the number of steps.  May be repeated.

    Call it when the nodes have the new file, because they take the addresses out of DNS.  An entry
    to which customers may still come stays, with a warning.  Raises like `run_plans`.
    """
    cluster_dir = rollout.cluster_dir
    wait_s = rollout.wait_s
    report = rollout.report
    hosts = [host for host, plan in rollout.planned if plan.loses_entry]
    steps = 0
    site = site_of(cluster_dir.config)
    for host in hosts:
        async with connect_to_hosts(cluster_dir, [host]) as remotes:
            link = remotes[host.name]
            left = [] if site is None else await _wait_until_unused(cluster_dir, site, host, link, wait_s, report)
            if left:
                report(Caution(_format_kept_entry(cluster_dir, host, left)))
                rollout.kept.append(host.name)
                continue
            plan = plan_entry_removal(host)
            await run_plans([plan], remotes, NOTHING_NEW, report)
        steps += len(plan.steps)
        shutil.rmtree(entry_tls_dir(cluster_dir.home, host.name).parent, ignore_errors=True)
    if hosts and site is None:
        report(Caution("The web entry is removed. Its DNS records stay as they are."))
    return steps


async def _wait_until_unused(
    cluster_dir: ClusterDir, site: EntrySite, host: DesiredHost, link: RemoteHost, wait_s: float, report: Report
) -> list[str]:
    """Wait until customers no longer come to this entry.  Return why they still may."""
    output = (await link.run(_LOOK)).out
    if output.strip() == _STOPPED:
        return []
    try:
        before = codec.load(EntrySettings, output).site
    except RecordUnreadable:
        return [f"its former addresses are unknown: {DIRECTORY}/{SETTINGS} can't be read"]
    addresses = [address for address, name in before.machine_by_address.items() if name == host.name]
    async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
        try:
            overview = await fetch_overview(cluster)
        except NoEntry as failure:
            return [failure.message]
        waited = await wait_for_rule(
            cluster,
            overview,
            lambda latest: list_removal_waits(latest, host.name, addresses),
            wait_s + dns_change_time_s(overview, addresses) + client_cache_time_s(overview),
            report,
        )
    if waited.left or site.ttl_s is not None or site.floating is not None:
        return [wait.text for wait in waited.left]
    return await find_domains_pointing_here(link, site.domains, addresses, site.machine_by_address)


def _format_kept_entry(cluster_dir: ClusterDir, host: DesiredHost, reasons: Sequence[str]) -> str:
    listed = "".join(f"\n  {reason}" for reason in reasons)
    return (
        f"{host.name} keeps its web entry, because customers may still connect to it:{listed}\n"
        f"Later, run again: {sh(t'flightmode provision --config {cluster_dir.path}')}\n"
        f"{format_force_hint(cluster_dir, host)}"
    )
