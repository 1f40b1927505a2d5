"""Closes etcd to application machines, once their proxies get the leader from the nodes.

This is the last step of an upgrade from a version whose proxies read etcd directly, with a
certificate that could also write there.  etcd accepts that certificate until then, so that no proxy
loses track of the leader.
"""

from collections.abc import Awaitable, Callable

from flightmode.operations.checks.verify_running_releases import SETTLES_S, wait_for_installed_release
from flightmode.operations.clients.ssh import connect_to_hosts
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.rollout.apply_config import config_only_rollout
from flightmode.pki import app_certificates
from flightmode.provision.desired.desired_state import OWN_USER, DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.probe_process_releases import describe_outdated
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.provision.service_probes.service_health_scripts import PYTHON
from flightmode.remote.port import RemoteHost

_LOOK_WITHIN_S = 60.0
_ASK_NODES = f"runuser -u {OWN_USER} -- {PYTHON} -m flightmode.daemon.proxy_api_check"
_TAIL = 300


Look = Callable[[str], Awaitable[tuple[str, ...]]]
"""Returns what keeps that application's proxy from following the nodes.  Empty if nothing does."""


async def close_etcd_to_apps(cluster_dir: ClusterDir, *, wait_s: float, report: Report) -> int:
    """Close etcd to the applications, and return the number of steps.  May be repeated.

    An application that can't reach every node keeps its access, and is reported.
    Raises like `RollingUpdate.update_all`.
    """

    async def look(name: str) -> tuple[str, ...]:
        host = build_desired_host(
            cluster_dir.config, name, load_host_bundle(cluster_dir.config, cluster_dir.path.absolute(), name)
        )
        async with connect_to_hosts(cluster_dir, [host]) as remotes:
            return await find_reasons_to_keep_etcd(remotes[name], host)

    if not await reissue_app_certificates(cluster_dir, look, report):
        return 0
    return await config_only_rollout(cluster_dir, wait_s=wait_s, report=report).update_all(primary_last=False)


def list_apps_with_etcd_access(cluster_dir: ClusterDir) -> list[str]:
    """The applications that can write to etcd, if this directory can issue other certificates."""
    home = cluster_dir.home
    if app_certificates.find_missing_ca_key(home) is not None:
        return []
    return [name for name in cluster_dir.config.provision.apps if app_certificates.has_etcd_access(home, name)]


async def reissue_app_certificates(cluster_dir: ClusterDir, look: Look, report: Report) -> tuple[str, ...]:
    """Issue certificates without etcd access to the applications that are ready,
    and return their names.

    The certificates are only in the operator's directory so far.
    """
    home = cluster_dir.home
    anew = []
    for name in list_apps_with_etcd_access(cluster_dir):
        lacking = await look(name)
        for words in lacking:
            report(Caution(f"{name} can still write to etcd: {words}"))
        if not lacking:
            app_certificates.reissue_without_etcd(home, name)
            anew.append(name)
    if anew:
        report(f"etcd is closed to {', '.join(anew)}: proxies now get the leader from the nodes")
    return tuple(anew)


async def find_reasons_to_keep_etcd(
    remote: RemoteHost, host: DesiredHost, within_s: float = SETTLES_S
) -> tuple[str, ...]:
    """Why this machine may still need etcd, each with its remedy.  A failed look is one too.

    The caller has installed this release there, so the machine has the module that is run.
    """
    running = await wait_for_installed_release(remote, host, within_s=within_s)
    found = [f"{text}. Run this again" for text in describe_outdated(host, running, running.installed)]
    if running.draining_proxies:
        found.append("an old proxy still has clients. Run this again when they have disconnected")
    answer = await remote.run(_ASK_NODES, within_s=_LOOK_WITHIN_S)
    *silent, last = answer.out.splitlines() or [""]
    if last != "end":
        said = answer.err.strip()[-_TAIL:]
        return (*found, f"it is unknown whether it reaches the nodes: the check failed: {said}")
    return (*found, *(f"{text}. {_OPEN_THE_PORT}" for text in silent))


_OPEN_THE_PORT = "Make sure that its machine can reach the API of every node (api_port), then run this again"
