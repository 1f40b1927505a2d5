"""Renews the passwords of Flightmode's own roles on a running cluster.

A role has one password, and open connections stay.  So all nodes get the new files first, and then
the roles change within a second.  A connection attempt in between is retried, and a node that
becomes the primary then already has the new passwords.
"""

import asyncio
from collections.abc import Mapping
from dataclasses import replace

from flightmode.errors import RequestWrong, StepFailed
from flightmode.model.cluster.member import NodeKind
from flightmode.operations.checks.cluster_health import list_health_problems
from flightmode.operations.clients.submit_and_await_request import OperatorRequest
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Report
from flightmode.operations.local.unfinished_node_replacements import require_nothing_pending
from flightmode.operations.rollout.machine_access_interface import ClusterAccess
from flightmode.pki.password_change_log import record_password_change
from flightmode.pki.passwords import generate_secret
from flightmode.pki.private_files import write_private
from flightmode.postgres.system.password_files import OWN
from flightmode.provision.apply import upload_drafts
from flightmode.provision.desired.desired_state import ETC, DesiredFile, DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.facts.detect_stale_local_passwords import LAST_CHANGE, PATH, refuse_outdated_files
from flightmode.provision.host_file_bundle import load_host_bundle
from flightmode.remote.port import RemoteHost
from flightmode.shell_template import sh


async def renew_passwords(
    cluster_dir: ClusterDir, access: ClusterAccess, *, wait_s: float, report: Report
) -> tuple[str, ...]:
    """Renew the passwords, and return the roles.  May be repeated after a failure, with newer ones.

    Raises RequestWrong if the cluster is not healthy, and HostUnreachable or related errors before
    any change.  Later it raises StepFailed, RequestRefused, RequestUnfinished.
    """
    require_nothing_pending(cluster_dir)
    await access.check_no_node_moved(cluster_dir)
    status = await access.fetch_status(cluster_dir)
    standbys = [each.name for each in status.nodes if each.heard and each.name != status.writes]
    _refuse_problems(cluster_dir, list_health_problems(status, lost=standbys))
    fresh = {name: f"{generate_secret()}\n" for name in OWN.values()}
    config, toml = cluster_dir.config, cluster_dir.path.absolute()
    hosts = [
        build_desired_host(config, name, load_host_bundle(config, toml, name)) for name in _database_nodes(cluster_dir)
    ]
    async with access.connect_to_hosts(cluster_dir, hosts) as remotes:
        last = {host.name: (await remotes[host.name].run(LAST_CHANGE)).out.strip() for host in hosts}
        for host in hosts:
            refuse_outdated_files(host, last[host.name])
        # After a run that was cut between two nodes, the standby can't log in until this one has ended.
        if len(set(last.values())) == 1:
            _refuse_problems(cluster_dir, list_health_problems(status))
        changes = await asyncio.to_thread(record_password_change, toml.parent / "secrets", "renewal")
        moves = await asyncio.gather(
            *(upload_drafts(_build_password_files(host, fresh, changes), remotes[host.name]) for host in hosts)
        )
        # Save them here first, so that after an interruption the next command installs them.
        await asyncio.to_thread(_save_passwords_locally, cluster_dir, fresh)
        report("installing the new passwords on all database nodes")
        renaming = zip(hosts, moves, strict=True)
        await asyncio.gather(*(_activate_password_files(h.name, remotes[h.name], move) for h, move in renaming))
    for name in _order_primary_last(cluster_dir, str(status.writes)):
        report(f"applying the new passwords on {name}")
        await access.submit_request(cluster_dir, OperatorRequest("/reload", {"node": name}, wait_s))
    return tuple(OWN)


def _refuse_problems(cluster_dir: ClusterDir, lacking: tuple[str, ...]) -> None:
    if lacking:
        text = f"the cluster is not healthy: {'; '.join(lacking)}"
        raise RequestWrong(text, hint=sh(t"flightmode status --config {cluster_dir.path}"))


def _build_password_files(host: DesiredHost, fresh: Mapping[str, str], changes: bytes) -> list[DesiredFile]:
    """Return the host's password files with the new passwords, and the list of changes."""
    places = {f"{ETC}/secrets/{name}": text.encode() for name, text in fresh.items()}
    files = [replace(file, content=places[file.path]) for file in host.files if file.path in places]
    return [*files, DesiredFile(PATH, changes, files[0].owned)]


def _save_passwords_locally(cluster_dir: ClusterDir, fresh: Mapping[str, str]) -> None:
    home = cluster_dir.home
    rooms = (home, *(home / "nodes" / name for name in _database_nodes(cluster_dir)))
    for room in rooms:
        for name, text in fresh.items():
            write_private(room / "secrets" / name, text)


async def _activate_password_files(name: str, remote: RemoteHost, move: str) -> None:
    ran = await remote.run(move)
    if ran.status != 0:
        raise StepFailed(f"{name} could not install its new passwords: {ran.err.strip()}")


def _order_primary_last(cluster_dir: ClusterDir, primary: str) -> list[str]:
    """Order the database nodes with the primary last, because its reload changes the roles."""
    return sorted(_database_nodes(cluster_dir), key=lambda name: name == primary)


def _database_nodes(cluster_dir: ClusterDir) -> list[str]:
    """The nodes that have these passwords.  A witness has none of them."""
    return [name for name, each in cluster_dir.config.nodes.items() if each.kind is NodeKind.DATABASE]
