"""The table of the slowest queries, from the primary, whichever node serves the page."""

from flightmode.errors import FlightmodeError, ServerRefusedConnection
from flightmode.model.cluster.member import NodeKind
from flightmode.model.monitoring.status import Status
from flightmode.model.postgres.statement_stats import PATH, TopStatements
from flightmode.parts.dashboard.api.render import render_template, run_in_render_thread
from flightmode.parts.dashboard.api.sources import DashboardSources
from flightmode.store import codec


async def read_local_statements(sources: DashboardSources) -> TopStatements:
    """Ask the local server, if it is the primary.  Raises FlightmodeError."""
    status = sources.cluster_status()
    if status is None or status.writes != status.node or sources.external is None:
        raise ServerRefusedConnection("this node has no primary")
    return await sources.external.read_statement_stats()


def _is_witness(status: Status) -> bool:
    return any(each.name == status.node and each.kind == NodeKind.WITNESS for each in status.nodes)


async def render_query_table(sources: DashboardSources) -> str:
    """Render the table, or the reason why there is none."""
    status, found, problem = sources.cluster_status(), None, "there is no primary"
    primary = None if status is None else status.writes
    try:
        if status is not None and primary == status.node:
            found = await read_local_statements(sources)
        elif status is not None and _is_witness(status):
            problem = "the witness may not read them. Open this page on a database node"
        elif primary is not None:
            found = codec.from_data(TopStatements, await sources.get_from_node(primary, PATH))
    except FlightmodeError as failure:
        problem = failure.message
    return await run_in_render_thread(lambda: render_template("queries", found=found, primary=primary, problem=problem))
