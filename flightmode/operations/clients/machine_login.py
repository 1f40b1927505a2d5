"""Finds a machine's SSH login.  A command that needs no more is spared the slow import of etcd's client."""

from flightmode.config.derived.derived_values import describe_machines
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.logins import find_login
from flightmode.remote.ssh_login import SshLogin


def ssh_login_of(cluster_dir: ClusterDir, machine: str) -> SshLogin:
    """Return the SSH login of that machine."""
    settings = cluster_dir.config.provision
    login = find_login(describe_machines(cluster_dir.config)[machine], dict(settings))
    return SshLogin(login.user, login.port, settings.ssh_key, cluster_dir.known_hosts, login.alias)
