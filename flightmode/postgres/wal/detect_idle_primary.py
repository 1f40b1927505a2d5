"""Tells a primary that changes data from one that only answers the agent's probes.

A probe commits a transaction each second.  So transaction IDs and WAL positions grow on an idle
server too, and only the WAL itself shows the difference.
"""

import re
from dataclasses import dataclass, field, replace
from typing import Final

from flightmode import process
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.wal.position_and_retention_slot import LocalWal, WalWritePosition

_MOST_RECORDS: Final = 1000
"""A server that writes more between two looks is not idle, so the rest is not read."""
_READ_S: Final = 10.0
_RECORD: Final = re.compile(r"rmgr: (\S+) .*? tx: +(\d+), lsn: (\S+), prev \S+ desc: (.*)")
_PROBE: Final = 'MESSAGE transactional, prefix "flightmode";'


@dataclass(slots=True)
class WalChangeTracker:
    """Follows the records of one timeline, and remembers the last one that changed something."""

    start: Lsn
    """Where the next read begins: at the last record that was read, or at an unknown place."""
    change: Lsn | None = None
    """Nothing after this LSN has changed data.  None: no record was read yet."""
    probes: set[str] = field(default_factory=set)
    """The transactions of probes whose commits are still to come."""

    def consume_waldump(self, dump: str) -> bool:
        """Take in pg_waldump's output from `start` on.  Return False if it can't be trusted."""
        lines = [line for line in dump.splitlines() if line.startswith("rmgr:")]
        records = [found.groups() for found in map(_RECORD.match, lines) if found]
        if not len(lines) == len(records) < _MOST_RECORDS:
            return False
        for manager, xid, at, text in records:
            lsn = Lsn.parse(at)
            if self.change is not None and lsn <= self.start:
                continue
            if self._is_data_change(manager, xid, text) or self.change is None:
                self.change = lsn
            self.start = lsn
        return True

    def _is_data_change(self, manager: str, xid: str, text: str) -> bool:
        if manager == "LogicalMessage" and text.startswith(_PROBE):
            self.probes.add(xid)
            return False
        if manager == "Transaction" and xid in self.probes:
            self.probes.remove(xid)
            return False
        # COMMIT PREPARED has no transaction ID of its own.
        return xid != "0" or manager == "Transaction"


class IdleAwarePrimary(LocalWal):
    """The local server, whose `WalWritePosition.settled` does not count the probes.  For one caller."""

    def __init__(self, config: PostgresConfig) -> None:
        super().__init__(config)
        self._last: tuple[tuple[str, int], WalChangeTracker] | None = None

    async def read_wal_position(self) -> WalWritePosition | None:
        written = await super().read_wal_position()
        if written is None:
            return None
        which = (written.system_identifier, written.history.timeline)
        last, self._last = self._last, (which, WalChangeTracker(written.position))
        if last is None or last[0] != which or not await self._scan_new_wal(last[1], written):
            return replace(written, settled=None)
        self._last, change = last, last[1].change
        return replace(written, settled=None if change is None else str(change))

    async def _scan_new_wal(self, trail: WalChangeTracker, written: WalWritePosition) -> bool:
        """Read the new WAL.  If that fails, the server counts as busy, which is always safe."""
        if not 0 <= written.position - trail.start <= 2 * written.segment_bytes:
            return False
        config = self._config
        argv = (
            str(config.bin_dir / "pg_waldump"),
            f"--path={self.wal}",
            f"--timeline={written.history.timeline}",
            f"--start={trail.start}",
            f"--end={written.position}",
            f"--limit={_MOST_RECORDS}",
        )
        user = process.ProgramUser(config.uid, config.gid)
        try:
            ended = await process.run_program(argv, {"LC_ALL": "C"}, user=user, within_s=_READ_S)
        except OSError:
            return False
        return ended.status == 0 and trail.consume_waldump(ended.output)
