"""Revokes the certificates of a lost cluster's nodes, before a restore gives their names to new machines."""

from collections.abc import Mapping, Sequence

from flightmode.model.member import NodeKind
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.operations.local.unfinished_node_replacements import record_left_secrets
from flightmode.operations.rollout.revoke_departed_apps import is_blank_host
from flightmode.pki.app_certificates import find_missing_ca_key
from flightmode.pki.revocation import list_certified_nodes, revoke_node_certificates
from flightmode.provision.plan import HostPlan
from flightmode.remote.port import RemoteHost


async def revoke_lost_nodes(
    cluster_dir: ClusterDir, plans: Sequence[HostPlan], remotes: Mapping[str, RemoteHost], report: Report
) -> bool:
    """Return whether something was revoked, which outdates the plans.  Raises StepFailed.

    It may be repeated: a machine keeps the key that an interrupted run has given it.
    """
    nodes, home = cluster_dir.config.nodes, cluster_dir.home
    seen = nodes.keys() & remotes.keys()
    lost = {name for name in seen if await is_blank_host(name, remotes[name])}
    if not lost:
        return False
    if not any(each.has_database for each in plans if each.name in nodes):
        # No later run would revoke a node that was renamed, or that `--only` leaves out.
        lost |= list_certified_nodes(home, cluster_dir.config.provision.apps) - seen
    for name in lost:
        # A witness that has survived is blank by now, too.
        if name not in nodes or nodes[name].kind is NodeKind.DATABASE:
            record_left_secrets(cluster_dir.path, name)
    names = ", ".join(sorted(lost))
    if (key := find_missing_ca_key(home)) is not None:  # A restore must not wait for that key.
        text = f"{key} is missing, so the old certificates of {names} stay valid. "
        report(Caution(f"{text}Put that file back afterwards, and run `flightmode secrets renew`"))
        return False
    for name in lost:
        revoke_node_certificates(home, name, new_host=nodes[name].host if name in nodes else None)
    text = (
        f"`provision` revokes the earlier certificates of {names}. The passwords on the lost disks still work. "
        f"Afterwards, run `flightmode secrets renew` unless those disks were erased, and update your copies of {home}"
    )
    report(Caution(text))
    return True
