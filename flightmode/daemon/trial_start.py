"""Starts an empty PostgreSQL with the configured settings, as a trial.

Run with `python -m`, and NODE.

It runs beside the data directory with the agent's rights, and is removed afterwards.  An adoption
runs it before it stops the old server, to find the errors that only a real start shows.
"""

import asyncio
import sys
from dataclasses import replace

from flightmode.daemon.factories import postgres_config
from flightmode.errors import FlightmodeError
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.postgres import settings
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.settings import PostgresConfig, ReplicationSettings
from flightmode.postgres.system import build_program_argv, durable_file_operations
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.signals import reset_signals

_MEMORY = ("huge_pages", "min_dynamic_shared_memory")
"""Left out of the trial: the running server holds that memory, and its size was checked before."""


async def try_starting_postgres(config: PostgresConfig) -> None:
    """Run the trial.

    Raises PostgresError with PostgreSQL's message, or OSError if the disk is full.
    """
    parameters = tuple(each for each in config.parameters if each[0] not in _MEMORY)
    scratch = ScratchServer(config, config.data_dir.with_name(f"{config.data_dir.name}.rehearsal"))
    await scratch.reset_directories()
    try:
        password = scratch.room / "password"
        durable_file_operations.write_durably(config, password, "of nobody")
        await run_as_postgres(config, build_program_argv.initdb_argv(config, scratch.data_dir, password))
        text = settings.render_conf(
            replace(config, parameters=parameters), ReplicationSettings(None, ()), settings.SLOT_KEEP_LEAST_MB
        )
        durable_file_operations.write_durably(config, scratch.data_dir / "postgresql.conf", text)
        await scratch.start()
    finally:
        await scratch.remove()


def main() -> None:
    try:
        asyncio.run(try_starting_postgres(postgres_config(load_cluster_dir(DEFAULT_CONFIG).config, sys.argv[1])))
    except (FlightmodeError, OSError) as failure:
        sys.exit(str(failure))


if __name__ == "__main__":
    reset_signals()
    main()
