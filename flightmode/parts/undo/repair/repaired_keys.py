"""Remembers the keys of the rows that undos on this machine have repaired.

A repaired row that the application deletes again looks as if it was never repaired.  Without this
memory, a repeated undo would bring it back a second time.  It also remembers who had first
written each repaired row, so that the undo of an earlier mistake does not take the repair for a later write.
"""

import shutil
from dataclasses import dataclass
from pathlib import Path

from flightmode.model.wal.wal_transaction_summary import TransactionId
from flightmode.parts.undo.repair.row_images import ORIGINS, REPAIRED
from flightmode.path_exists import path_exists
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.wal.position_and_retention_slot import WalWritePosition


@dataclass(frozen=True, slots=True)
class RepairedKeys:
    """`home` has a directory for each undo, named for the mistake and for the undo's own ID."""

    config: PostgresConfig
    home: Path

    def list_earlier_undos(self, mistake: TransactionId, written: WalWritePosition) -> list[Path]:
        """Return the directories of its undos, except those that a restore or failover has lost."""
        found = {each: TransactionId.parse(each.suffix[1:]) for each in self.home.glob(f"{mistake}.*")}
        return [each for each, undo in found.items() if undo.is_in_history(written.history, written.position)]

    def list_undos_since(self, mistake: TransactionId, written: WalWritePosition) -> list[Path]:
        """Return the directories of all undos in today's history that have committed after `mistake`."""
        undos = {directory: TransactionId.parse(directory.suffix[1:]) for directory in self.home.glob("*.*")}
        return [
            directory
            for directory, undo in undos.items()
            if undo.lsn > mistake.lsn and undo.is_in_history(written.history, written.position)
        ]

    def save_keys(self, mistake: TransactionId, undo: TransactionId, room: Path) -> None:
        """Keep the keys that a committed undo has left in `room`."""
        # The mistake may itself be an undo.  Its rows then need the repair again.
        for each in self.home.glob(f"*.{mistake}"):
            shutil.rmtree(each)
        if not path_exists(self.home):
            durable_file_operations.create_empty_directory(self.config, self.home)
        durable_file_operations.create_empty_directory(self.config, directory := self.home / f"{mistake}.{undo}")
        for each in (*room.glob(f"*.{REPAIRED}"), *room.glob(f"*.{ORIGINS}")):
            each.rename(directory / each.name)
