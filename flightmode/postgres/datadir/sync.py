"""Makes a whole data directory durable with one call for each file system.

PostgreSQL's tools open and sync each file instead, which takes a second for a few thousand files.
"""

from flightmode.postgres.datadir import recovery_sync_method
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system.run import run
from flightmode.postgres.system.threads import in_thread


def is_safe(config: PostgresConfig) -> bool:
    """Whether `at_once` may be used: exactly where crash recovery uses syncfs.  Raises OSError."""
    wanted = dict(config.parameters).get("recovery_init_sync_method", "syncfs")
    return wanted == recovery_sync_method.method(config.data_dir) == "syncfs"


async def at_once(config: PostgresConfig) -> None:
    """Sync the file systems of the data, the WAL and the tablespaces.

    Raises PostgresCommandFailed if a write has failed.
    """
    places = await in_thread(recovery_sync_method.places, config.data_dir)
    await run(config, ("sync", "--file-system", *map(str, places)))
