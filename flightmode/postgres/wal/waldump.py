"""Reads the commits in a WAL segment with pg_waldump."""

import asyncio
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from flightmode import process
from flightmode.errors import PostgresCommandFailed
from flightmode.model.backups.backup_archive import WalCommit
from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations

WALDUMP_ENVIRONMENT: Final = {"LC_ALL": "C", "TZ": "UTC"}
_ENDED: Final = re.compile(r"lsn: (\S+), prev \S+ desc: (?:COMMIT|ABORT)(?:_PREPARED \d+:)? ([\d-]+ [\d:.]+) UTC")


class SegmentReader:
    """A directory for fetched segments."""

    def __init__(self, config: PostgresConfig, spool: Path) -> None:
        self._config, self.spool = config, spool

    async def reset_directories(self) -> None:
        """Create the directory, or empty it."""
        await asyncio.to_thread(durable_file_operations.create_empty_directory, self._config, self.spool)

    async def read_commits(self, segment: Path) -> list[WalCommit]:
        """Return the commits and rollbacks that lie wholly in a segment, and delete the file.

        pg_waldump fails at a record that the segment cuts off, so its exit status says nothing.
        Raises PostgresCommandFailed if it can't be started.
        """
        config = self._config
        argv = (str(config.bin_dir / "pg_waldump"), "--rmgr=Transaction", str(segment))
        try:
            ended = await process.run_program(
                argv, WALDUMP_ENVIRONMENT, user=process.ProgramUser(config.uid, config.gid)
            )
        except OSError as error:
            raise PostgresCommandFailed(f"{argv[0]}: {error.strerror}") from None
        await asyncio.to_thread(segment.unlink)
        return [
            WalCommit(Lsn.parse(lsn), datetime.fromisoformat(at).replace(tzinfo=UTC).timestamp())
            for lsn, at in _ENDED.findall(ended.output)
        ]
