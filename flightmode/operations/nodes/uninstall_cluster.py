"""Removes Flightmode from its machines.  The data directories stay."""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Final

from flightmode.config.app import Application
from flightmode.config.entry import Entry
from flightmode.errors import HostUnfit, HostUnreachable
from flightmode.model.app.app_paths import ROOT
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.model.web.entry_controller_settings import DIRECTORY
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.local.unfinished_node_replacements import (
    list_reinstall_records,
    list_replace_records,
    record_left_secrets,
)
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.process import durable_write
from flightmode.provision.apply import run_plans
from flightmode.provision.checks.forbidden_config_edits import ANOTHER_S, trusts_only_foreign_cas
from flightmode.provision.desired.desired_state import AUTHORITY, DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.provision.plan import HostPlan
from flightmode.provision.release.wheels import FlightmodeRelease
from flightmode.provision.uninstall import KEPT, plan_uninstall
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh

_AUTHORITY_THERE: Final = f"cat {AUTHORITY} 2>/dev/null || true"
_PARTS_THERE: Final = f"ls -d {DIRECTORY} {ROOT} 2>/dev/null || true"
_WHOSE: Final = (
    "Another cluster runs there. Use the directory that it was created from. Only if that "
    "directory is lost and nobody needs that cluster, run:"
)


@dataclass(frozen=True, slots=True)
class DestroyResult:
    """What was done, and what is left."""

    steps: Mapping[str, Sequence[str]]
    kept: Mapping[str, Sequence[str]]
    """For each host the directories that stay."""
    left_out: Sequence[DesiredHost]
    """The machines that were skipped, and still have Flightmode."""


async def destroy_cluster(
    cluster_dir: ClusterDir,
    access: ClusterAccess,
    *,
    without: Sequence[str],
    directory_is_lost: bool = False,
    report: Report,
) -> DestroyResult:
    """Remove Flightmode from all machines except those in `without`.

    Raises HostUnreachable, naming all that don't answer.  Raises HostUnfit if a machine belongs to
    another cluster, which may have the same name and addresses.  `directory_is_lost` skips that
    check, on the operator's word.
    """
    config, toml = cluster_dir.config, cluster_dir.path.absolute()
    names = [*config.nodes, *config.provision.apps]
    # An expired certificate, or a missing page or secrets file, must not prevent this.
    plain = config.model_copy(update={"entry": Entry(), "app": Application()})
    known = [build_desired_host(config, each, load_host_bundle(plain, toml, each)) for each in names]
    hosts = [each for each in known if each.name not in without]
    kept: dict[str, list[str]] = {}

    def heard(step: ProvisionProgress) -> None:
        if step.ended and step.title == KEPT:
            kept[step.host] = step.said.splitlines()
        report(step)

    async with _connect_to_all_hosts(cluster_dir, hosts, access, without) as remotes:
        if not directory_is_lost:
            await _check_hosts_trust_our_ca(cluster_dir, hosts, remotes)
        plans = await asyncio.gather(*(plan_host_removal(each, remotes[each.name]) for each in hosts))
        await run_plans(plans, remotes, FlightmodeRelease(""), heard)
    unfinished = (*list_replace_records(toml), *list_reinstall_records(toml))
    for name in sorted({*without, *(each.stem for each in unfinished)}):
        record_left_secrets(toml, name)
        text = f"{name} keeps its secrets. If this directory gets a new cluster, run `flightmode secrets renew` there"
        report(Caution(text))
    for record in unfinished:
        # The cluster is gone, so the replacement can never be finished.
        report(f"{record.stem} was being replaced: if its old machine still runs, it was left untouched")
        durable_write.remove_file(record)
    steps = {each.name: [step.title for step in each.steps] for each in plans}
    return DestroyResult(steps, kept, [each for each in known if each.name in without])


async def plan_host_removal(host: DesiredHost, remote: RemoteHost) -> HostPlan:
    """Plan the removal, also of an entry or application that flightmode.toml no longer names."""
    return plan_uninstall(host, (await remote.run(_PARTS_THERE)).out.split())


async def _check_hosts_trust_our_ca(
    cluster_dir: ClusterDir, hosts: Sequence[DesiredHost], remotes: Mapping[str, RemoteHost]
) -> None:
    """Raise HostUnfit if a machine trusts another CA than the one in this directory."""
    theirs = await asyncio.gather(*(remotes[each.name].run(_AUTHORITY_THERE) for each in hosts))
    strange = [
        f"{each.name} ({each.host}) {ANOTHER_S}"
        for each, ran in zip(hosts, theirs, strict=True)
        if trusts_only_foreign_cas(each, ran.out.encode())
    ]
    if strange:
        text = "\n  ".join((*strange, _WHOSE))
        hint = sh(t"flightmode destroy --lost-directory --config {cluster_dir.path}")
        raise HostUnfit(text, hint=hint, changed_nothing=True)


@asynccontextmanager
async def _connect_to_all_hosts(
    cluster_dir: ClusterDir, hosts: Sequence[DesiredHost], access: ClusterAccess, without: Sequence[str]
) -> AsyncIterator[Mapping[str, RemoteHost]]:
    """Connect to each host.  Raises HostUnreachable, naming all that don't answer."""
    links: dict[str, RemoteHost] = {}
    silent: dict[str, str] = {}
    async with AsyncExitStack() as stack:
        for host in hosts:
            try:
                links |= await stack.enter_async_context(access.connect_to_hosts(cluster_dir, [host]))
            except HostUnreachable as away:
                silent[host.name] = away.message
        if silent:
            text = "\n  ".join(silent.values())
            if not links:
                # This machine's network or key is a likelier cause than the death of all hosts.
                raise HostUnreachable(
                    text, hint=f"ssh {cluster_dir.ssh_arguments(hosts[0].host)}", changed_nothing=True
                )
            left_out = [word for name in (*without, *silent) for word in ("--without", name)]
            hint = sh(t"flightmode destroy {left_out} --config {cluster_dir.path}")
            raise HostUnreachable(text, hint=hint, changed_nothing=True)
        yield links
