"""The state of a PostgreSQL whose fence is silent: it dies with the fence, but maybe not yet."""

from functools import partial

from flightmode.errors import DataUnreadable
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView
from flightmode.postgres.datadir.offline_state import DataDirReader
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import postmaster
from flightmode.postgres.system.nonblocking_reads import NonblockingReader


async def observe_unfenced_server(config: PostgresConfig, disk: NonblockingReader, data: DataDirReader) -> PostgresView:
    """Return SILENT or DYING, with the control data once no process can change it any more.

    Without data, return ABSENT.  A booting node observes before its fence is up, and the node that
    creates a cluster asks the others whether they have data.
    """
    try:
        if await disk.read("postmaster.pid", partial(postmaster.is_running, config)):
            return PostgresView(PostgresRunState.SILENT)
    except DataUnreadable:
        return PostgresView(PostgresRunState.SILENT)
    try:
        used = await disk.read("who works there", partial(postmaster.is_data_dir_in_use, config))
        found = None if used else await data.read()
        return PostgresView(PostgresRunState.DYING if used or found else PostgresRunState.ABSENT, data=found)
    except DataUnreadable:
        return PostgresView(PostgresRunState.DYING)
