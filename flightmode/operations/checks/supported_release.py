"""Refuses a cluster that is too old for this release, before a command changes it or its directory."""

import asyncio
import json
from collections.abc import Collection
from importlib.metadata import distribution
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from flightmode.config.derived.derived_values import list_database_nodes
from flightmode.errors import ClusterTooOld, HostKeyChanged, HostRefused, HostUnreachable
from flightmode.operations.clients.machine_login import ssh_login_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.unfinished_node_replacements import old_ca_path
from flightmode.provision.checks.oldest_supported_release import (
    UPGRADE_STATE_PROBE,
    UpgradeState,
    describe_required_upgrade,
    find_required_upgrade,
    parse_upgrade_state,
)
from flightmode.remote.ssh import SshHost

_PROBE_WITHIN_S: Final = 60.0


async def require_supported_release(cluster_dir: ClusterDir, *, needed: Collection[str] = ()) -> None:
    """Check all machines, including those that the command won't change.  Raises ClusterTooOld, HostUnreachable.

    An unreachable machine is skipped, because the command may be meant to repair it.  But the machines in `needed`
    are about to get this release, so they must answer: one could be too old, and come back a moment later.
    """
    names = cluster_dir.machines
    answers = await asyncio.gather(*(_read_upgrade_state(cluster_dir, name) for name in names), return_exceptions=True)
    states: dict[str, UpgradeState] = {}
    for name, answer in zip(names, answers, strict=True):
        if isinstance(answer, UpgradeState):
            states[name] = answer
        elif isinstance(answer, BaseException) and (name in needed or not isinstance(answer, HostUnreachable)):
            raise answer
    required = find_required_upgrade(states)
    if required is None:
        return
    repository = find_repository(distribution("flightmode").read_text("direct_url.json"))
    has_new_ca = old_ca_path(cluster_dir.path).exists()
    toml = str(cluster_dir.path.absolute())
    text = describe_required_upgrade(required, repository, toml, has_new_ca=has_new_ca)
    raise ClusterTooOld(text, changed_nothing=True)


async def _read_upgrade_state(cluster_dir: ClusterDir, name: str) -> UpgradeState | None:
    """Returns None if the login is refused, which the command itself reports better.  Raises HostUnreachable."""
    try:
        host = await SshHost.connect(name, cluster_dir.host_of(name), ssh_login_of(cluster_dir, name))
        try:
            answer = await host.run(UPGRADE_STATE_PROBE, within_s=_PROBE_WITHIN_S)
        finally:
            await host.close()
    except HostRefused, HostKeyChanged:
        return None
    state = parse_upgrade_state(answer.out, is_database_node=name in list_database_nodes(cluster_dir.config))
    if answer.status != 0 or (state.running.installed and state.running.unknown):
        raise HostUnreachable(f"{name}: its processes could not be listed, so their release is unknown. Try again")
    return state


def find_repository(direct_url: str | None) -> str | None:
    """Return the URL of the git repository that Flightmode was installed from, or None, as for a wheel.

    `direct_url` is the content of the installer's direct_url.json (PyPA, "Direct URL Data Structure").
    """
    origin = json.loads(direct_url or "{}")
    url: str = origin.get("url", "")
    is_clone = "dir_info" in origin and Path(unquote(urlsplit(url).path), ".git").exists()
    return url if is_clone or "vcs_info" in origin else None
