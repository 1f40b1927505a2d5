"""Runs initdb and pg_upgrade for the new directory, and ends the servers that pg_upgrade starts.

Those servers run outside the fence.  They listen only on a socket in a private directory.
"""

import os
import shutil
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import psutil

from flightmode.errors import PostgresCommandFailed, UpgradeFailed
from flightmode.model.text.plural import join_first_names
from flightmode.path_exists import path_exists
from flightmode.postgres import settings
from flightmode.postgres.datadir import controldata, syncfs
from flightmode.postgres.major_upgrade.workspace import MajorUpgradeNotes, UpgradeWorkspace
from flightmode.postgres.settings import SUPERUSER, PostgresConfig
from flightmode.postgres.sql.login import FOR_OPERATOR
from flightmode.postgres.system import build_program_argv, durable_file_operations, postmaster
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.postgres.wal.user_archive_command import has_user_archive, read_unarchived_files
from flightmode.process import durable_write
from flightmode.shell_template import sh

_SESSIONS: Final = (
    "-c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0 "
    f"-c idle_session_timeout=0 {FOR_OPERATOR} -c role=none -c constraint_exclusion=off "
    "-c pg_stat_statements.track=none"
)
"""Overrides what a user has set for a database or a role.  With `constraint_exclusion`, the check
of a foreign key would call the functions in the tables' checks.  pg_stat_statements would keep
the passwords of the roles, user mappings and subscriptions that pg_upgrade creates."""
_ARCHIVING_SERVER: Final = "-c synchronous_standby_names= -c wal_keep_size=1000000 -c shared_buffers=2048"
"""No standby is there to wait for, and no checkpoint may remove WAL that is not archived yet."""
_OLD_SERVER: Final = f"{_ARCHIVING_SERVER} -c archive_mode=off"
"""Its WAL disables the user's functions, so no restore may get it from the user's own archive."""
_HAS_LOGIN_TRIGGERS: Final = 17
KEEPS_STATISTICS: Final = 18
_MOST_JOBS: Final = 4
_SHOWN: Final = 1500
_NAMED_FILES: Final = 3
_POLL_S: Final = 0.05
_PROGRAMS: Final = frozenset(
    {"pg_upgrade", "sh", "pg_ctl", "pg_dump", "pg_dumpall", "pg_restore", "psql", "vacuumdb", "cp", "pg_resetwal"}
)


class PgUpgrade:
    """pg_upgrade from the data directory into the workspace."""

    def __init__(self, old: PostgresConfig, new: PostgresConfig, space: UpgradeWorkspace) -> None:
        self._old, self._new, self._space = old, replace(new, data_dir=space.beside), space
        self._sockets = old.socket_dir / "upgrade"

    async def initdb(self, notes: MajorUpgradeNotes) -> None:
        """Make an empty new cluster.  Raises PostgresCommandFailed."""
        new = self._new
        await run_in_thread(durable_file_operations.create_empty_directory, new, new.data_dir)
        # Only this user can reach the socket, and the old server's rules replace these later.
        options = (f"--username={SUPERUSER}", "--auth-local=trust", "--auth-host=reject")
        argv = (str(new.bin_dir / "initdb"), f"--pgdata={new.data_dir}", "--no-sync", *options)
        await run_as_postgres(new, (*argv, *notes.initdb))
        wanted = (*notes.settings, ("max_wal_size", "1GB"), ("wal_buffers", "16MB"))
        text = "".join(f"{name} = {settings.quote_conf_value(value)}\n" for name, value in wanted)
        await run_in_thread(durable_file_operations.write_durably, new, new.data_dir / "postgresql.auto.conf", text)

    async def check(self) -> None:
        """Check against the running old server.  Raises UpgradeFailed."""
        await self._run("--check")

    async def run_with_links(self, *, with_statistics: bool) -> None:
        """Upgrade the stopped old server.  Raises UpgradeFailed."""
        jobs = min(_MOST_JOBS, len(os.sched_getaffinity(0)))
        old = f"--old-options={_OLD_SERVER} {no_user_code_options(self._old.pg_major)}"
        leaves_out = not with_statistics and self._new.pg_major >= KEEPS_STATISTICS
        await self._run("--no-sync", f"--jobs={jobs}", old, *["--no-statistics"] * leaves_out)

    def run_new_server(self) -> AbstractAsyncContextManager[PostgresConfig]:
        """Run the upgraded directory as pg_upgrade does, for changes of its catalogs.

        Raises PostgresCommandFailed.
        """
        return self._run_temporary_server(self._new, "new_server.log", "-c fsync=off")

    def run_old_server(self) -> AbstractAsyncContextManager[PostgresConfig]:
        """Run the stopped old directory as pg_upgrade does.  Raises the same."""
        return self._run_temporary_server(self._old, "old_server.log", _OLD_SERVER)

    async def finish_user_archive(self) -> None:
        """Let the user's archive_command store what the planned stop did not wait for.

        Raises the same, and UpgradeFailed if a file is left, because the new version could never archive it.
        Once this has ended, a repetition does nothing: the WAL may disable functions by then.
        """
        old, done = self._old, self._space.home / "user-archive-finished"
        if await run_in_thread(done.exists):
            return
        mode = await run_as_postgres(old, (str(old.bin_dir / "postgres"), "-C", "archive_mode", f"-D{old.data_dir}"))
        if mode.strip() != "off":
            async with self._run_temporary_server(old, "old_server.log", _ARCHIVING_SERVER) as served:
                archives = await has_user_archive(served)
            # A server that stops waits for its archiver, which gives up after three failures.
            if archives and (waiting := await run_in_thread(read_unarchived_files, old.data_dir)):
                names = join_first_names([*waiting], _NAMED_FILES)
                raise UpgradeFailed(f"your archive_command has not stored {names}: repair it, and upgrade again")
        await run_in_thread(durable_file_operations.write_durably, old, done, "")

    @asynccontextmanager
    async def _run_temporary_server(self, of: PostgresConfig, log: str, more: str) -> AsyncIterator[PostgresConfig]:
        server, home = replace(of, socket_dir=self._sockets), self._space.home
        await run_in_thread(durable_file_operations.create_empty_directory, server, self._sockets)
        control = ("env", f"--chdir={home}", str(of.bin_dir / "pg_ctl"), f"-D{of.data_dir}")
        private = sh(t"-p {of.port} -c listen_addresses= -k {self._sockets}")
        options = f"-b {private} {more} {no_user_code_options(of.pg_major)}"
        try:
            await run_as_postgres(server, (*control, "start", "-w", f"-l{log}", "-o", options))
            try:
                yield server
            finally:
                await run_as_postgres(server, (*control, "stop", "-w", "-mfast"))
        finally:
            await run_in_thread(kill_leftover_processes, self._old, self._space)

    async def _run(self, *more: str) -> None:
        old, new, home = self._old, self._new, self._space.home
        await run_in_thread(durable_file_operations.create_empty_directory, new, self._sockets)
        argv = (
            # It writes into its working directory, and reports on its standard output.
            *("env", f"--chdir={home}", f"PGOPTIONS={_SESSIONS}", "LC_ALL=C.UTF-8"),
            *("sh", "-c", 'exec "$@" >pg_upgrade.log 2>&1', "-"),
            *(str(new.bin_dir / "pg_upgrade"), "--link", f"--username={SUPERUSER}"),
            *(f"--old-bindir={old.bin_dir}", f"--old-datadir={old.data_dir}"),
            *(f"--new-bindir={new.bin_dir}", f"--new-datadir={new.data_dir}"),
            *(f"--old-port={old.port}", f"--new-port={old.port ^ 1}"),
            f"--socketdir={self._sockets}",
            f"--new-options={no_user_code_options(new.pg_major)}",
            *more,
        )
        try:
            await run_as_postgres(new, argv)
        except PostgresCommandFailed as failure:
            said = await run_in_thread(self._read_failure_output) or failure.message
            raise UpgradeFailed(f"pg_upgrade failed: {said}") from None
        finally:
            await run_in_thread(kill_leftover_processes, old, self._space)
        # After the switch, this script would delete the new data directory.
        await run_in_thread(durable_file_operations.remove, home / "delete_old_cluster.sh")

    def _read_failure_output(self) -> str:
        """Return pg_upgrade's last words, and the end of the file that they refer to."""
        log = self._space.home / "pg_upgrade.log"
        lines = log.read_text(errors="replace").splitlines() if path_exists(log) else []
        passed = (at for at, line in enumerate(lines) if line.rstrip().endswith(" ok"))
        said = " ".join(lines[max(passed, default=-1) + 1 :])
        output = self._new.data_dir / "pg_upgrade_output.d"
        named = [x for x in output.rglob("*") if x.is_file() and x.name in said]
        # The first failure ends the other jobs, and their files show only that.
        named.sort(key=lambda path: said.index(path.name))
        ends = [_extract_failure_cause(x.read_text(errors="replace")) for x in named[:1]]
        return " ".join(" ".join([said[:_SHOWN], *ends]).split())

    async def recover_old_directory(self) -> None:
        """Make the old directory fit for another try, after pg_upgrade was interrupted."""
        old = self._old
        await run_in_thread(reenable_old_directory, old.data_dir)
        await run_in_thread(postmaster.remove_stale_pid_file, old)
        if (await read_control_data(old))["Database cluster state"] != "shut down":
            single = (str(old.bin_dir / "postgres"), "--single", "-b", "-D", str(old.data_dir))
            await run_as_postgres(old, (*single, *_OLD_SERVER.split(), "template1"))


def _extract_failure_cause(log: str) -> str:
    """Return pg_restore's error, which a long statement follows, or else the log's end.  Pure."""
    at = log.find("pg_restore: error:")
    return log[-_SHOWN // 2 :] if at < 0 else log[at : at + _SHOWN // 2]


def no_user_code_options(major: int) -> str:
    """Return the server options that keep background workers and login triggers from running.

    They could write to a table that is linked.  The standby links its own copy, and no WAL would
    bring it that change.  Pure.
    """
    triggers = " -c event_triggers=off" if major >= _HAS_LOGIN_TRIGGERS else ""
    return f"-c max_worker_processes=0{triggers}"


async def read_control_data(config: PostgresConfig) -> dict[str, str]:
    """Return the fields of a directory's control file.  Raises PostgresCommandFailed."""
    return controldata.parse_fields(await run_as_postgres(config, build_program_argv.controldata_argv(config)))


async def fsync_data_dir(config: PostgresConfig) -> None:
    """Make a whole data directory durable.  Raises PostgresCommandFailed."""
    if await run_in_thread(syncfs.can_use_syncfs, config):
        await syncfs.sync_filesystems(config)
    else:
        await run_as_postgres(config, (str(config.bin_dir / "initdb"), "--sync-only", str(config.data_dir)))


def reenable_old_directory(data_dir: Path) -> None:
    """Undo the rename by which pg_upgrade keeps the old directory from starting."""
    with suppress(FileNotFoundError):
        durable_write.rename(data_dir / "global" / "pg_control.old", data_dir / "global" / "pg_control")


def kill_leftover_processes(config: PostgresConfig, space: UpgradeWorkspace) -> None:
    """End pg_upgrade and its servers, also those of an agent that was killed.

    The fence's server is spared: only pg_upgrade starts one with `-b`.
    """
    while strays := [x for x in psutil.process_iter() if _is_leftover_process(x, config, space)]:
        for each in strays:
            with suppress(psutil.NoSuchProcess):
                each.kill()
        psutil.wait_procs(strays, _POLL_S)
    postmaster.kill_all_processes(space.beside)
    if any(map(_is_binary_upgrade, postmaster.list_processes(config.data_dir))):
        postmaster.kill_all_processes(config.data_dir)
    shutil.rmtree(config.socket_dir / "upgrade", ignore_errors=True)


def _is_leftover_process(process: psutil.Process, config: PostgresConfig, space: UpgradeWorkspace) -> bool:
    """Whether it is pg_upgrade or a program that it runs, but no server.  All work in `home`."""
    try:
        is_ours = process.uids().real == config.uid and process.name() in _PROGRAMS
        return is_ours and os.path.samefile(f"/proc/{process.pid}/cwd", space.home)
    except psutil.Error, OSError:
        return False


def _is_binary_upgrade(process: psutil.Process) -> bool:
    try:
        return "-b" in process.cmdline()
    except psutil.Error:
        return False
