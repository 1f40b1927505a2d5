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
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, place
from flightmode.postgres import settings
from flightmode.postgres.restore.server import Scratch
from flightmode.postgres.settings import Changing, PostgresConfig
from flightmode.postgres.system import commands, files
from flightmode.postgres.system.run import run
from flightmode.signals import reset_signals

_MEMORY = ("huge_pages", "min_dynamic_shared_memory")
"""Left out of the trial: the running server holds that memory, and its size was checked before."""


async def rehearse(config: PostgresConfig) -> None:
    """Run the trial.

    Raises PostgresError with PostgreSQL's message, or OSError if the disk is full.
    """
    parameters = tuple(each for each in config.parameters if each[0] not in _MEMORY)
    scratch = Scratch(config, config.data_dir.with_name(f"{config.data_dir.name}.rehearsal"))
    await scratch.make_room()
    try:
        password = scratch.room / "password"
        files.write(config, password, "of nobody")
        await run(config, commands.initdb(config, scratch.data_dir, password))
        text = settings.conf(
            replace(config, parameters=parameters), Changing(None, ()), settings.SLOT_KEEP_LEAST_MB
        )
        files.write(config, scratch.data_dir / "postgresql.conf", text)
        await scratch.start()
    finally:
        await scratch.remove()


def main() -> None:
    try:
        asyncio.run(rehearse(postgres_config(place(DEFAULT_CONFIG).config, sys.argv[1])))
    except (FlightmodeError, OSError) as failure:
        sys.exit(str(failure))


if __name__ == "__main__":
    reset_signals()
    main()
