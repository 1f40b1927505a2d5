"""Asks the nodes whether the operator's directory has their newest passwords."""

from flightmode.errors import FlightmodeError
from flightmode.operations.clients.requests import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.pki.password_changes import read_password_changes
from flightmode.provision.outdated_directory import refuse_outdated_directory


async def is_directory_current(here: ClusterDir) -> bool:
    """Return False if no node can tell.  Raises DirectoryOutdated."""
    try:
        known = read_password_changes(here.path.absolute().parent / "secrets")
        async with operator_client(here, here.find_operator_cert(None, None)) as cluster:
            answers, _ = await cluster.get_from_all("/passwords")
    except FlightmodeError:
        return False
    for each in answers:
        refuse_outdated_directory(each.node, each.body["last_change"], known)
    return any(here.config.nodes[each.node].kind.value == "database" for each in answers)
