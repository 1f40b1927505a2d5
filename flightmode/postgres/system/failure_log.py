"""Reads from PostgreSQL's log why the server has exited, or why it does not come up.

It knows only the English messages.  In another language the cause stays unknown.
"""

import re
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from flightmode.errors import DataUnreadable, DiskSilent
from flightmode.errors.base import ErrorCase
from flightmode.model.postgres.server_failure import FailureStage, ServerFailure
from flightmode.path_exists import path_exists
from flightmode.postgres.system.nonblocking_reads import NonblockingReader

_LAST_BYTES: Final = 64 << 10
_EVERY_S: Final = 2.0
_FATAL: Final = re.compile(
    r"^(?P<prefix>.*?)\b(?P<severity>FATAL|PANIC):  (?P<message>.*)(?:\n.*?\bDETAIL:  (?P<detail>.*))?$", re.MULTILINE
)
_SQLSTATE: Final = re.compile(r"\] ([0-9A-Z]{5}) $")
"""The end of `settings.LOG_LINE_PREFIX`."""
_OF_CLIENTS: Final = re.compile(
    "the database system is|authentication failed|no pg_hba.conf|too many clients"
    '|(role|database|replication slot) ".*" does not exist'
    "|connection slots|terminating|could not (receive|send|connect)|canceling"
)
"""FATAL messages about a login or a lost connection.  They don't explain a failed start."""
_RECOVERY_FAILED: Final = re.compile(r"LOG:  startup process \(PID \d+\) exited with exit code")
_WAL_GONE: Final = re.compile(r"FATAL:  could not .*(requested WAL segment \w+ has already been removed)")


def read_log_tail(log: Path, since_bytes: int) -> str:
    """Return the end of what was logged after this offset.  logrotate empties the file in place.  Raises OSError."""
    with log.open("rb") as file:
        size_bytes = file.seek(0, 2)
        file.seek(max(since_bytes if since_bytes <= size_bytes else 0, size_bytes - _LAST_BYTES))
        return file.read().decode(errors="replace")


def parse_exit(log_text: str) -> ServerFailure | None:
    """Return the error that has ended the server.  None: it has logged none, as after a stop or a kill."""
    errors = [error for error in _FATAL.finditer(log_text) if not _OF_CLIENTS.search(error["message"])]
    if not errors:
        return None
    error = errors[-1]
    is_in_recovery = error["severity"] == "PANIC" or _RECOVERY_FAILED.search(log_text, error.end())
    sqlstate = _SQLSTATE.search(error["prefix"])
    return ServerFailure(
        FailureStage.RECOVERY if is_in_recovery else FailureStage.POSTMASTER,
        error["message"],
        error["detail"] or "",
        "" if sqlstate is None else sqlstate[1],
    )


def parse_missing_wal(log_text: str) -> ServerFailure | None:
    """Return the WAL receiver's error, if it has asked for WAL that the primary has removed."""
    error = _WAL_GONE.search(log_text)
    return None if error is None else ServerFailure(FailureStage.WAL_GONE, error[1])


def describe_unreadable_data(error: DataUnreadable | OSError) -> ServerFailure | None:
    """Return the failure if the control files are damaged.  A silent disk or a missing permission is no damage."""
    if isinstance(error, DataUnreadable) and error.case == ErrorCase.DAMAGED:
        return ServerFailure(FailureStage.CONTROL_FILES, error.message)
    return None


class FailureLogReader:
    """Reads what one server has logged since its start, or since this agent first looked."""

    def __init__(self, log: Path, disk: NonblockingReader) -> None:
        self._log = log
        self._disk = disk
        self._since_bytes: int | None = None
        self._exit: ServerFailure | None = None
        self._exit_read_until_bytes: int | None = None
        self._missing_wal: ServerFailure | None = None
        self._missing_wal_read_s = -1e9

    def skip_to_end(self) -> None:
        """Forget all that was logged so far, because it is about another start, or other data.  It blocks."""
        self._since_bytes = self._log.stat().st_size if path_exists(self._log) else 0
        self._exit = None
        self._missing_wal = None

    async def read_exit(self) -> ServerFailure | None:
        """Return why the stopped server has exited, or None if that is unknown."""
        with suppress(DiskSilent, OSError):
            await self._disk.read("why it exited", self._update_exit)
        return self._exit

    def _update_exit(self) -> None:
        """Read the log again if it has grown, because the loop also looks just before a start."""
        size_bytes = self._log.stat().st_size
        if size_bytes != self._exit_read_until_bytes:
            self._exit = parse_exit(self._read_tail())
            self._exit_read_until_bytes = size_bytes

    async def read_missing_wal(self) -> ServerFailure | None:
        """Return the WAL for which the starting server waits in vain.  Its WAL receiver repeats the error."""
        if time.monotonic() - self._missing_wal_read_s >= _EVERY_S:
            self._missing_wal_read_s = time.monotonic()
            with suppress(DiskSilent, OSError):
                self._missing_wal = parse_missing_wal(await self._disk.read("why it waits", self._read_tail))
        return self._missing_wal

    def _read_tail(self) -> str:
        if self._since_bytes is None:
            self._since_bytes = self._log.stat().st_size
        return read_log_tail(self._log, self._since_bytes)
