"""The state of a PostgreSQL whose fence is silent: it dies with the fence, but maybe not yet."""

from functools import partial

from flightmode.errors import DataUnreadable
from flightmode.model.server import Run, Server
from flightmode.postgres.datadir.offline_state import DataReader
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import postmaster
from flightmode.postgres.system.nonblocking_reads import Disk


async def unguarded(config: PostgresConfig, disk: Disk, data: DataReader) -> Server:
    """Return SILENT or DYING, with the control data once no process can change it any more.

    Without data, return ABSENT.  A booting node observes before its fence is up, and the node that
    creates a cluster asks the others whether they have data.
    """
    try:
        if await disk.ask("postmaster.pid", partial(postmaster.lives, config)):
            return Server(Run.SILENT)
    except DataUnreadable:
        return Server(Run.SILENT)
    try:
        used = await disk.ask("who works there", partial(postmaster.is_used, config))
        found = None if used else await data.read()
        return Server(Run.DYING if used or found else Run.ABSENT, data=found)
    except DataUnreadable:
        return Server(Run.DYING)
