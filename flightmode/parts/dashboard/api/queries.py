"""The table of the slowest queries, from the primary, whichever node serves the page."""

from flightmode.api.routes.status import ClusterStatus
from flightmode.errors import FlightmodeError, ServerUnwilling
from flightmode.model.member import NodeKind
from flightmode.model.statements import PATH, Statements
from flightmode.parts.dashboard.api.means import Means
from flightmode.parts.dashboard.api.render import aside, render
from flightmode.store import codec


async def of_this_node(means: Means) -> Statements:
    """Ask the local server, if it is the primary.  Raises FlightmodeError."""
    status = means.status()
    if status is None or status.writes != status.node or means.outside is None:
        raise ServerUnwilling("this node has no primary")
    return await means.outside.statements()


def _is_witness(status: ClusterStatus) -> bool:
    return any(each.name == status.node and each.kind == NodeKind.WITNESS for each in status.nodes)


async def table(means: Means) -> str:
    """Render the table, or the reason why there is none."""
    status, found, problem = means.status(), None, "there is no primary"
    primary = None if status is None else status.writes
    try:
        if status is not None and primary == status.node:
            found = await of_this_node(means)
        elif status is not None and _is_witness(status):
            problem = "the witness may not read them. Open this page on a database node"
        elif primary is not None:
            found = codec.from_data(Statements, await means.ask(primary, PATH))
    except FlightmodeError as failure:
        problem = failure.message
    return await aside(lambda: render("queries", found=found, primary=primary, problem=problem))
