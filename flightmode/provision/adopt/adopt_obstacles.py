"""Decides whether a Debian PostgreSQL becomes the first node, and finds what prevents that.  Pure.

It is stopped for good before the cluster is created from it.  So every obstacle must be found in
advance (FM611: another node has data).
"""

from collections.abc import Sequence

from flightmode.config import Config
from flightmode.model.cluster.member import NodeKind
from flightmode.provision.adopt.adopt_cutover_script import start_conf_path
from flightmode.provision.desired.desired_state import FENCE, DesiredHost
from flightmode.provision.facts.host_facts import DebianCluster, HostFacts
from flightmode.shell_template import sh


def find_cluster_to_adopt(wanted: DesiredHost, facts: HostFacts) -> DebianCluster | None:
    """Return the Debian cluster whose data directory becomes ours, while Debian may still start it.

    Only on the node that creates the cluster.  On any other, its data would be an obstacle.
    """
    if not wanted.bootstraps:
        return None
    may_start = (each for each in facts.clusters if each.active or each.start != "disabled")
    return next((each for each in may_start if each.data_dir == wanted.data_dir), None)


def list_adoption_obstacles(config: Config, looked: Sequence[tuple[DesiredHost, HostFacts]]) -> list[tuple[str, str]]:
    """Return the host and the reason of each obstacle to an adoption in this run."""
    for host, facts in looked:
        old = find_cluster_to_adopt(host, facts)
        # If the fence runs, it already has the data, and nothing is left to stop.
        if old is not None and not facts.is_unit_active(FENCE):
            return [
                *_check_all_nodes_included(config, host, old, looked),
                *_check_other_nodes_empty(host, old, looked),
                *_check_old_can_restart(host, old),
            ]
    return []


def _check_old_can_restart(host: DesiredHost, old: DebianCluster) -> list[tuple[str, str]]:
    """Report an old server that could not restart by itself if the adoption fails."""
    if old.start != "disabled":
        return []
    start = start_conf_path(old)
    told = (
        f"runs {old.unit_name}, which could not restart if the adoption fails: {start} disables it. "
        f"Enable it: `{sh(t'echo auto > {start}')}`"
    )
    return [(host.name, told)]


def _check_all_nodes_included(
    config: Config, host: DesiredHost, old: DebianCluster, looked: Sequence[tuple[DesiredHost, HostFacts]]
) -> list[tuple[str, str]]:
    seen = {each.name for each, _ in looked}
    databases = [n for n, each in config.nodes.items() if each.kind is NodeKind.DATABASE]
    left_out = ", ".join(name for name in databases if name not in seen)
    if not left_out:
        return []
    told = (
        f"has {old.unit_name} ({old.data_dir}). Adopting it needs a check of every database node, "
        f"but this run leaves out {left_out}: run `flightmode provision` without --only. "
        f"If the cluster already exists, move the data away: `{move_data_aside_command(old, old.data_dir)}`"
    )
    return [(host.name, told)]


def _check_other_nodes_empty(
    host: DesiredHost, old: DebianCluster, looked: Sequence[tuple[DesiredHost, HostFacts]]
) -> list[tuple[str, str]]:
    return [
        (each.name, _describe_blocking_data(host.name, old, each, facts))
        for each, facts in looked
        if each.name != host.name and each.data_dir and facts.has_data
    ]


def _describe_blocking_data(first: str, old: DebianCluster, other: DesiredHost, facts: HostFacts) -> str:
    told = f"has files in {other.data_dir}, and the PostgreSQL on {first} can't be adopted while another node has data"
    if facts.is_unit_active(FENCE):
        return (
            f"{told}. If this node is already its standby, disable Debian's service on {first}: "
            f"`echo disabled > /etc/postgresql/{old.major}/{old.name}/start.conf`"
        )
    its = next((each for each in facts.clusters if each.data_dir == other.data_dir), None)
    return f"{told}. If nobody needs the files, move them away: `{move_data_aside_command(its, other.data_dir)}`"


def move_data_aside_command(cluster: DebianCluster | None, data_dir: str) -> str:
    """Return a command that moves the data away without deleting anything."""
    stop = sh(t"systemctl stop {cluster.unit_name} && ") if cluster is not None and cluster.active else ""
    return sh(t"{stop:raw}mv -T {data_dir} {data_dir}.before")
