"""Prepares a cluster from backups whose witness has survived: saves its WAL, and ends its old role.

This comes before any plan, because the old member of etcd would pass for a cluster.
"""

import asyncio
import shlex
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from typing import Final

from flightmode.config import locations_of
from flightmode.config.derived.derived_values import bootstrap_node_name, find_wal_witness, list_database_nodes
from flightmode.config.derived.detect_shared_proxy_user import describe_shared_user
from flightmode.errors import (
    HostKeyChanged,
    HostRefused,
    HostUnfit,
    HostUnreachable,
    RequestWrong,
    WitnessWalUnavailable,
)
from flightmode.errors.base import ErrorCase
from flightmode.model.hosts.durable_shell import render_durable_move
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.backups.continue_with_witness import build_loss_refusal
from flightmode.operations.checks.port_connectivity import check_ports
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.clients.ssh import connect_to_hosts
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.provision.apply import plan_all_hosts, run_plans
from flightmode.provision.carry_witness_store import carry_witness_store
from flightmode.provision.desired.desired_state import ETC, ETCD, TOML
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.provision.release.wheels import FlightmodeRelease, build_release
from flightmode.provision.rollout.reconcile_etcd_members import ETCD_DATA
from flightmode.provision.service_probes import etcd_quorum_probe, old_nodes_probe
from flightmode.provision.step import HostPlan, ProvisionStep
from flightmode.provision.uninstall import DELETION, KEPT, plan_uninstall
from flightmode.remote.port import RemoteHost
from flightmode.remote.ssh import SshHost
from flightmode.remote.system_python import module_source_argv
from flightmode.shell_template import sh

_NO_LOGIN: Final = (HostUnreachable, HostRefused, HostKeyChanged)
_LOOK_S: Final = 30.0
_KEEP_ETCD_DATA: Final = ProvisionStep(
    "move etcd's old data aside",
    f"[ ! -e {ETCD_DATA} ] || " + render_durable_move(ETCD_DATA, f"{ETCD_DATA}.old-$(date +%Y%m%dT%H%M%S)"),
)


@dataclass(frozen=True, slots=True)
class _InspectedMachines:
    witness: SshHost
    first: SshHost
    """The node that restores."""
    has_data: bool
    """Whether that node has a database, so that nothing is restored."""
    is_left_over: bool
    """Whether only the witness has a part of a cluster."""


async def take_over_old_witness(
    cluster_dir: ClusterDir, names: Sequence[str], report: Report, *, needs_all: bool = False
) -> None:
    """Copy the witness's WAL to the node that restores, and then free the witness for the new cluster.

    Raises RequestWrong if the witness still serves a cluster.  Also raises HostUnfit, StepFailed, HostUnreachable.
    With `needs_all`, raises RequestRefused if some of the WAL does not arrive.
    """
    async with _inspect_machines(cluster_dir, names, report) as found:
        if found is not None and not found.has_data:
            await _copy_wal(cluster_dir, found.witness, found.first, report, needs_all=needs_all)
        if found is not None and found.is_left_over:
            await _remove_old_cluster(cluster_dir, found.witness, report)


async def preview_witness_takeover(cluster_dir: ClusterDir, names: Sequence[str], report: Report) -> HostPlan | None:
    """Return the steps that would free the witness.  Changes nothing, and raises like `take_over_old_witness`."""
    async with _inspect_machines(cluster_dir, names, report) as found:
        return _plan_removal(cluster_dir, found.witness.name) if found is not None and found.is_left_over else None


@asynccontextmanager
async def _inspect_machines(
    cluster_dir: ClusterDir, names: Sequence[str], report: Report
) -> AsyncIterator[_InspectedMachines | None]:
    """Look at the machines, and announce a removal.  None: no witness can give WAL."""
    config = cluster_dir.config
    witness, first, databases = find_wal_witness(config), bootstrap_node_name(config), list_database_nodes(config)
    if witness is None or first not in names:
        yield None
        return
    is_all = {witness, *databases} <= set(names)
    async with AsyncExitStack() as stack:
        hosts: dict[str, SshHost] = {}
        try:
            for name in (witness, *(databases if is_all else [first])):
                hosts[name] = await SshHost.connect(name, config.nodes[name].host, ssh_login_of(cluster_dir, name))
                stack.push_async_callback(hosts[name].close)
            members = [name for name, host in hosts.items() if await _has_path(host, f"{ETCD_DATA}/member")]
            with_data = [name for name in hosts if name != witness and await _has_data(cluster_dir, hosts[name])]
            is_left_over = is_all and members == [witness] and not with_data
            found = _InspectedMachines(hosts[witness], hosts[first], first in with_data, is_left_over)
        except _NO_LOGIN as failure:
            if witness in names and not isinstance(failure, HostKeyChanged):
                # If that machine answered only the plan, the last commits would be left out.  The plan explains a key.
                raise
            report(Caution(f"the witness's WAL was not copied: {failure.message}"))
            found = None
        if found is not None and found.is_left_over:
            await _refuse_serving_witness(cluster_dir, found.witness)
            await _refuse_living_cluster(cluster_dir, found.witness)
            await _refuse_unfit_machines(cluster_dir, [each for each in names if each != witness], report)
            text = (
                f"{witness} is the witness of a lost cluster. `provision --from-backup` copies its WAL to {first}, "
                f"and then removes that cluster from {witness}. Its WAL and its etcd data stay there under other names"
            )
            report(Caution(text))
        yield found


async def remove_carried_wal(cluster_dir: ClusterDir, remotes: Mapping[str, RemoteHost]) -> None:
    """Delete the copy once the restore is complete.  The witness keeps its own."""
    first = bootstrap_node_name(cluster_dir.config)
    if first in remotes:
        carried_dir = locations_of(cluster_dir.config, first).carried_wal_dir
        await remotes[first].run(shlex.join(["rm", "-rf", str(carried_dir)]))


async def _has_path(host: SshHost, path: str) -> bool:
    """Only a clear "no" counts as one."""
    return (await host.run(sh(t"[ -e {path} ] || echo no"), within_s=_LOOK_S)).out.strip() != "no"


async def _has_data(cluster_dir: ClusterDir, host: SshHost) -> bool:
    return await _has_path(host, str(locations_of(cluster_dir.config, host.name).data_dir / "PG_VERSION"))


async def _refuse_unfit_machines(cluster_dir: ClusterDir, names: Sequence[str], report: Report) -> None:
    """Plan the other machines, so that their refusals come before any change.  Only a freed witness can be planned."""
    config, toml = cluster_dir.config, cluster_dir.path.absolute()
    if problem := describe_shared_user(config):
        raise HostUnfit(problem, changed_nothing=True)
    hosts = [build_desired_host(config, name, load_host_bundle(config, toml, name)) for name in names]
    async with connect_to_hosts(cluster_dir, hosts) as remotes:
        report(f"checking {', '.join(names)} before the witness is changed")
        await plan_all_hosts(
            config, hosts, remotes, await asyncio.to_thread(build_release), is_preview=cluster_dir.is_draft
        )
        await check_ports(config, hosts, remotes, report, is_preview=cluster_dir.is_draft)


async def _refuse_living_cluster(cluster_dir: ClusterDir, witness: SshHost) -> None:
    """The witness's etcd shows nothing of a cluster that runs without it, or that has one node left."""
    config = cluster_dir.config
    bare = (config.nodes[name].host for name in list_database_nodes(config))
    probe = shlex.join([*module_source_argv(old_nodes_probe), TOML, f"{ETC}/tls", config.cluster.name, *bare])
    found = await witness.run(probe, within_s=2 * _LOOK_S)
    if (sign := found.out.strip()) == old_nodes_probe.NONE_FOUND:
        return
    why = escape_unprintable(sign or found.err.strip().rpartition("\n")[2])
    text = (
        f"{witness.name} may be the witness of a cluster that still runs ({why}). "
        "A database node that has survived has newer data than the backups. To give that cluster up, turn its "
        f"database nodes off, delete {TOML} on {witness.name}, and run this command again"
    )
    raise RequestWrong(text, hint="flightmode explain two-machines-gone", changed_nothing=True)


async def _refuse_serving_witness(cluster_dir: ClusterDir, witness: SshHost) -> None:
    """The toml may name production's witness beside two spare machines."""
    node = cluster_dir.config.nodes[witness.name]
    probe = shlex.join([*module_source_argv(etcd_quorum_probe), node.host, str(node.etcd_client_port), f"{ETC}/tls"])
    state = f"$(systemctl show --property=ActiveState --value {ETCD})"
    found = await witness.run(
        f'case "{state}" in inactive|failed) echo {etcd_quorum_probe.ALONE};; *) {probe};; esac', within_s=_LOOK_S
    )
    if found.out.strip() == etcd_quorum_probe.ALONE:
        return
    if found.out.strip() == etcd_quorum_probe.MAJORITY:
        text = f"{witness.name} is the witness of a cluster that still runs. Name another machine"
        raise RequestWrong(text, hint="sensible-editor flightmode.toml", changed_nothing=True)
    why = found.err.strip().rpartition("\n")[2]
    text = (
        f"{witness.name} may be the witness of a cluster that still runs ({why}). "
        f"If that cluster is gone, type `systemctl stop {ETCD}` on {witness.name}, and run this command again"
    )
    raise RequestWrong(text, hint="flightmode explain everything-is-gone", changed_nothing=True)


async def _copy_wal(
    cluster_dir: ClusterDir, witness: SshHost, primary: SshHost, report: Report, *, needs_all: bool
) -> None:
    store_dir = locations_of(cluster_dir.config, witness.name).witness_wal_dir
    carried_dir = locations_of(cluster_dir.config, primary.name).carried_wal_dir
    try:
        report(await carry_witness_store(witness, store_dir, primary, carried_dir, needs_all=needs_all))
    except (WitnessWalUnavailable, HostUnreachable) as failure:
        text = f"the WAL of {witness.name} was not copied: {failure.message}"
        if needs_all and failure.case != ErrorCase.NO_WAL:
            raise build_loss_refusal(text) from None
        report(Caution(text))


async def _remove_old_cluster(cluster_dir: ClusterDir, witness: SshHost, report: Report) -> None:
    await run_plans([_plan_removal(cluster_dir, witness.name)], {witness.name: witness}, FlightmodeRelease(""), report)


def _plan_removal(cluster_dir: ClusterDir, witness: str) -> HostPlan:
    """Remove Flightmode as `destroy` does.  The WAL, etcd's data, the journal and the record stay."""
    config = cluster_dir.config
    bundle = load_host_bundle(config, cluster_dir.path.absolute(), witness)
    plan = plan_uninstall(build_desired_host(config, witness, bundle))
    steps = [each for each in plan.steps if each.title != KEPT]
    steps.insert([each.title for each in steps].index(DELETION), _KEEP_ETCD_DATA)
    return replace(plan, steps=tuple(steps))
