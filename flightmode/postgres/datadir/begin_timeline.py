"""Lets a stopped primary begin a new timeline, without running it as a standby.

A standby drops its slots, and may never accept the connection that promotes it.  An archive recovery in
single-user mode replays the local WAL, and ends by itself with a new timeline.
"""

import os

from flightmode.errors import PostgresCommandFailed
from flightmode.postgres.datadir import timeline_history
from flightmode.postgres.datadir.offline_state import DataDirReader
from flightmode.postgres.datadir.relocate_tablespaces import read_tablespace_dirs
from flightmode.postgres.settings import RECOVERY_SIGNAL, PostgresConfig
from flightmode.postgres.system import durable_file_operations, postmaster
from flightmode.postgres.system.environment import server_environment
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.process import ProgramUser, run_program

# The target "latest" would be a placeholder.
_SETTINGS = ("--restore_command=false", "--recovery_target_timeline=current", "--hot_standby=off")


async def begin_timeline(config: PostgresConfig, skipped: tuple[int, ...]) -> bool:
    """Recover, and shut down on a new timeline, which has none of the `skipped` numbers.  Raises PostgresError.

    False: nothing was done, because this process can't write in a tablespace.  The agent's sandbox hides /home.
    """
    if not await run_in_thread(_can_write_tablespaces, config):
        return False
    before = await DataDirReader(config).read()
    await run_in_thread(postmaster.remove_stale_pid_file, config)
    await run_in_thread(timeline_history.add_placeholders, config, skipped)
    await run_in_thread(durable_file_operations.write_durably, config, config.data_dir / RECOVERY_SIGNAL, "")
    argv = (str(config.bin_dir / "postgres"), "--single", "-D", str(config.data_dir), *_SETTINGS, "template1")
    environment = dict(await run_in_thread(server_environment, config))
    done = await run_program(argv, environment, user=ProgramUser(config.uid, config.gid), given=b"\n")
    # The exit status also reports the login, which does not matter.
    data = await DataDirReader(config).read()
    if before is None or data is None or data.timeline <= max([before.timeline, *skipped]) or not data.was_primary:
        raise PostgresCommandFailed(f"PostgreSQL's recovery has failed: {done.complaint.strip()[-600:]}")
    await run_in_thread(timeline_history.mark_resumed, config, data.timeline)
    return True


def _can_write_tablespaces(config: PostgresConfig) -> bool:
    links = (config.data_dir / "pg_tblspc" / each for each in read_tablespace_dirs(config.data_dir))
    return all(os.access(each, os.W_OK) for each in links)
