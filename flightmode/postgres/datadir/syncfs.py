"""Makes a whole data directory durable with one call for each file system.

PostgreSQL's tools open and sync each file instead, which takes a second for a few thousand files.
"""

from flightmode.postgres.datadir import recovery_sync_method
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread


def can_use_syncfs(config: PostgresConfig) -> bool:
    """Whether `sync_filesystems` may be used: exactly where crash recovery uses syncfs.  Raises OSError."""
    wanted = dict(config.parameters).get("recovery_init_sync_method", "syncfs")
    return wanted == recovery_sync_method.choose_sync_method(config.data_dir) == "syncfs"


async def sync_filesystems(config: PostgresConfig) -> None:
    """Sync the file systems of the data, the WAL and the tablespaces.

    Raises PostgresCommandFailed if a write has failed.
    """
    places = await run_in_thread(recovery_sync_method.list_synced_dirs, config.data_dir)
    await run_as_postgres(config, ("sync", "--file-system", *map(str, places)))
