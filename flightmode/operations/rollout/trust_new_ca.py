"""Replaces the lost certificate authority with the one that `regain` created.

First every machine trusts both CAs, and then each gets a certificate from the new one.  In a single
step, updated machines and the others would reject each other.

A node may be lost together with the directory.  Then the others only start to trust both CAs and
keep their certificates, so that node can still rejoin.  A new machine can replace it from then on,
and the second step runs once etcd has three members again.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace

from flightmode.errors import RequestWrong
from flightmode.model.app import cache
from flightmode.model.monitoring.status import Status
from flightmode.model.web.entry_controller_settings import DIRECTORY
from flightmode.operations.checks.cluster_health import list_health_problems
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.local.unfinished_node_replacements import (
    old_ca_path,
    read_skipped_nodes,
    require_nothing_pending,
)
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.pki import RENEWAL
from flightmode.pki.private_files import APPS, CLIENTS
from flightmode.provision.apply import plan_all_hosts
from flightmode.provision.desired.desired_state import ETC, DesiredHost
from flightmode.provision.desired.systemd_units import PROXY_HOME, RETIRED
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.provision.plan import HostPlan
from flightmode.provision.steps.user_separation import OF_POSTGRES
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh


async def roll_out_both_cas(
    cluster_dir: ClusterDir, access: ClusterAccess, *, lost: Collection[str], wait_s: float, report: Report
) -> int:
    """Make every machine except the `lost` nodes trust both CAs.  Return the number of steps.

    May be repeated.  After RequestWrong, HostUnreachable or HostUnfit, nothing was changed.  Also
    raises like `ClusterAccess.roll_out`.
    """

    async def trust(hosts: list[DesiredHost], remotes: Mapping[str, RemoteHost]) -> list[HostPlan]:
        return await plan_all_hosts(cluster_dir.config, list(map(with_ca_files_only, hosts)), remotes, None)

    goes_on = (old_ca_path(cluster_dir.path),)
    require_nothing_pending(cluster_dir, goes_on)
    _check_only_lost_are_down(cluster_dir, await access.fetch_status(cluster_dir), lost)
    if lost:
        # Plan all hosts first.  With a node lost, each etcd restart costs the majority, so none is
        # risked for a run that can't finish.
        toml, names = cluster_dir.path.absolute(), [n for n in cluster_dir.machines if n not in lost]
        hosts = [
            build_desired_host(cluster_dir.config, name, load_host_bundle(cluster_dir.config, toml, name))
            for name in names
        ]
        async with access.connect_to_hosts(cluster_dir, hosts) as remotes:
            await trust(hosts, remotes)
    but = f" but {' and '.join(lost)}" if lost else ""
    report(f"adding the new certificate authority to every machine{but}")
    return await access.roll_out(cluster_dir, trust, lost=lost, goes_on=goes_on, wait_s=wait_s, report=report)


def with_ca_files_only(host: DesiredHost) -> DesiredHost:
    """Return the host's desired state with the CA files,
    but without changes to its own certificates.

    The revocation list stays: etcd's unit names it, and etcd refuses everybody while it is missing.
    """
    rooms: tuple[str, ...] = (f"{ETC}/tls/", f"{ETC}/etcd-tls/", f"{DIRECTORY}/tls/", f"{cache.DIRECTORY}/tls/")
    rooms += (f"{OF_POSTGRES}/", f"{PROXY_HOME}/tls/")
    files = (
        file
        for file in host.files
        if not file.path.startswith(rooms) or file.path.endswith(("/ca.crt", f"/{APPS}", f"/{CLIENTS}", str(RETIRED)))
    )
    return replace(host, files=tuple(files))


def _check_only_lost_are_down(cluster_dir: ClusterDir, status: Status, lost: Collection[str]) -> None:
    """Raise RequestWrong if a node in `lost` is still alive, or the other nodes are not healthy."""
    config = cluster_dir.path
    silent = [node.name for node in status.nodes if not node.heard]
    for name in lost:
        if name not in silent or name == status.writes:
            how = "is still the primary" if name in silent else "still responds"
            text = f"{name} {how}: only a lost node can be left out"
            raise RequestWrong(text, hint=sh(t"flightmode status --config {config}"))
    lacking = list_health_problems(status, lost)
    if not lacking:
        return
    text = f"the cluster is not healthy: {'; '.join(lacking)}"
    if status.writes in silent or list_health_problems(status, silent):
        raise RequestWrong(text, hint=sh(t"flightmode status --config {config}"))
    text += (
        f". Start {' and '.join(silent)} again. If a node is lost for good, you can leave it out; "
        "writes may then pause for a few seconds"
    )
    left_out = [word for name in silent for word in ("--without", name)]
    raise RequestWrong(text, hint=sh(t"flightmode certs renew {left_out} --config {config}"))


def report_remaining_commands(cluster_dir: ClusterDir, report: Report) -> None:
    """Report the commands that remain to be run while the lost CA is still trusted."""
    if old_ca_path(cluster_dir.path).exists():
        lost = read_skipped_nodes(cluster_dir.path)
        config = t"--config {cluster_dir.path}"
        steps = [sh(t"flightmode node replace {name} {config}") for name in lost]
        steps.append(sh(t"{RENEWAL:raw} {config}"))
        text = "the machines still trust the lost authority. To remove it, run:"
        report(Caution("\n  ".join((text, *steps))))
