"""Asks the nodes whether the operator's directory has their newest passwords."""

from flightmode.errors import FlightmodeError
from flightmode.operations.clients.requests import by_operator
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.pki.password_changes import changes_in
from flightmode.provision.outdated_copy import refuse_outdated


async def is_known_current(here: ClusterDir) -> bool:
    """Return False if no node can tell.  Raises DirectoryOutdated."""
    try:
        known = changes_in(here.path.absolute().parent / "secrets")
        async with by_operator(here, here.tls(None, None)) as cluster:
            answers, _ = await cluster.all("/passwords")
    except FlightmodeError:
        return False
    for each in answers:
        refuse_outdated(each.node, each.body["last_change"], known)
    return any(here.config.nodes[each.node].kind.value == "database" for each in answers)
