"""Asks the nodes whether the operator's directory has their newest passwords."""

from flightmode.errors import FlightmodeError
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.pki.password_change_log import read_password_changes
from flightmode.provision.facts.detect_stale_local_passwords import refuse_outdated_directory


async def is_directory_current(cluster_dir: ClusterDir) -> bool:
    """Return False if no node can tell.  Raises DirectoryOutdated."""
    try:
        known = read_password_changes(cluster_dir.home / "secrets")
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
            answers, _ = await cluster.get_from_all("/passwords")
    except FlightmodeError:
        return False
    for each in answers:
        refuse_outdated_directory(each.node, each.body["last_change"], known)
    return any(cluster_dir.config.nodes[each.node].kind.value == "database" for each in answers)
