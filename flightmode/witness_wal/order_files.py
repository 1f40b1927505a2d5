"""Writes the sender's order, and reads its report.

SQL's superuser can replace both files, also with a link or a pipe.  So no link is followed, a read
never waits, and nothing but a well-formed report is passed on.
"""

import asyncio
import json
import os
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.model.backups.witness_wal import WalSendOrder, WalSendReport
from flightmode.model.text.printable import escape_unprintable
from flightmode.model.wal.lsn import Lsn

_MOST_BYTES: Final = 16 << 10
_PROBLEM_CHARACTERS: Final = 300


@dataclass(frozen=True, slots=True)
class WitnessAddress:
    """Where a witness takes WAL, and its name in pg_stat_replication."""

    host: str
    port: int
    application_name: str


class WalSenderFiles:
    """Implements `port.WalSender`."""

    def __init__(self, order_file: Path, report_file: Path, addresses: Mapping[str, WitnessAddress]) -> None:
        self._order_file, self._report_file, self._addresses = order_file, report_file, addresses

    async def set_order(self, order: WalSendOrder | None) -> None:
        await asyncio.to_thread(self._write_order, order)

    async def read_report(self) -> WalSendReport | None:
        return _parse_report(await asyncio.to_thread(_read_small_file, self._report_file))

    def _write_order(self, order: WalSendOrder | None) -> None:
        if order is None:
            self._order_file.unlink(missing_ok=True)
            return
        address = self._addresses[order.witness]
        fields = {
            "term": order.term,
            "host": address.host,
            "port": address.port,
            "application_name": address.application_name,
            "keep_from": int(order.keep_from),
            "is_awaited": order.is_awaited,
        }
        wanted = json.dumps(fields).encode()
        if _read_small_file(self._order_file) != wanted:
            _replace_file(self._order_file, wanted)


def _replace_file(path: Path, content: bytes) -> None:
    """Replace the file atomically.  It is not flushed: a reboot empties its directory."""
    handle, draft = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.")
    try:
        with os.fdopen(handle, "wb") as file:
            os.fchmod(handle, 0o644)
            file.write(content)
        os.replace(draft, path)
    except OSError:
        os.unlink(draft)
        raise


def _read_small_file(path: Path) -> bytes:
    """Return the start of the file, or nothing if it can't be read."""
    try:
        handle = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            return os.read(handle, _MOST_BYTES)
        finally:
            os.close(handle)
    except OSError:
        return b""


def _parse_report(content: bytes) -> WalSendReport | None:
    try:
        fields = json.loads(content)
    except ValueError, RecursionError:
        return None
    match fields:
        case {"problem": str() | None as problem, "begin": int() | None as begin, "older_logs": int(older_logs)}:
            if not (0 <= (begin or 0) < 1 << 64 and 0 <= older_logs < 1 << 32):
                return None
            problem = None if problem is None else escape_unprintable(problem)[:_PROBLEM_CHARACTERS]
            return WalSendReport(problem, None if begin is None else Lsn(begin), int(older_logs))
        case _:
            return None
