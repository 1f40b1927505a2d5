"""The repository in the second storage.  It begins as a copy, and never by `stanza-create`."""

import asyncio
import shutil
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

from flightmode import process
from flightmode.errors import ArchiveError
from flightmode.repository import pgbackrest_commands
from flightmode.repository.pgbackrest import PgBackRest
from flightmode.repository.pgbackrest_settings import ArchiveConfig
from flightmode.repository.run_pgbackrest import run_pgbackrest

_PUSH_S: Final = 60.0
_PREPARE: Final = 'umask 077 && mkdir -p "${1%/*}"'
_COPY: Final = f'{_PREPARE} && cp "$2" "$1" && test -e "$2"'
"""PostgreSQL renames a segment before it reuses it.  So the copy is complete if the name is still there."""
_WRITE: Final = f'{_PREPARE} && cat > "$1"'


class SecondRepository(PgBackRest):
    """Takes WAL that no slot retains for it.  Its methods raise ArchiveError and ProgramMissing."""

    def __init__(self, config: ArchiveConfig) -> None:
        super().__init__(config)
        self._spool = config.home / "wal"
        self._is_spool_clean = False
        self._pushing = WeakValueDictionary[str, asyncio.Lock]()

    async def prepare(self) -> None:
        """Check the stanza.  A new one would lack the lineage of the cluster's past."""
        if (await self.read_contents()).system_identifier is None:
            raise ArchiveError("nothing has been copied from the first storage yet")
        await super().prepare()

    async def push_segment(self, path: Path) -> None:
        await self.push_wal(self._writable_config, path.name, path)

    async def push_wal(self, stanza: ArchiveConfig, name: str, source: Path | bytes) -> None:
        """Store a segment or a .history file in a stanza, by way of a private copy."""
        if not self._is_spool_clean:
            self._is_spool_clean = True
            shutil.rmtree(self._spool, ignore_errors=True)
        path = self._spool / name
        # Two pushes of one name would share pgBackRest's temporary file.
        async with self._pushing.setdefault(name, asyncio.Lock()):
            try:
                await _write_as_postgres(stanza, path, source)
                await run_pgbackrest(stanza, pgbackrest_commands.push_old_wal_argv(stanza, path), within_s=_PUSH_S)
            finally:
                path.unlink(missing_ok=True)


async def _write_as_postgres(config: ArchiveConfig, path: Path, source: Path | bytes) -> None:
    script, given = (_WRITE, source) if isinstance(source, bytes) else (_COPY, None)
    names = (path,) if isinstance(source, bytes) else (path, source)
    argv = ("sh", "-c", script, "sh", *map(str, names))
    user = process.ProgramUser(config.uid, config.gid)
    ended = await process.run_program(argv, {"LC_ALL": "C", "PATH": "/usr/bin:/bin"}, user=user, given=given)
    if ended.status != 0:
        raise ArchiveError(f"{path.name} can't be copied: {ended.complaint.strip() or 'PostgreSQL has reused it'}")
