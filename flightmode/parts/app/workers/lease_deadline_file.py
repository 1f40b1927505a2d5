"""The file in which the proxy tells a singleton's unit until when it may run.

Its first line is for `provision/worker_exit_lease.sh`: the deadline in whole seconds of /proc/uptime, and who else has
the lease.  The second line is the proxy's `LeaseMemory`.  The file must be in /run, so that a boot removes it.
"""

import asyncio
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path

from flightmode.model.app.worker_lease import LeaseMemory, LeaseRow
from flightmode.process.file_lock import try_lock_file


class LeaseFile:
    """One worker's file.  All methods raise OSError."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @contextmanager
    def try_lock(self) -> Iterator[bool]:
        """Yield whether this process may use the file.  An old and a new proxy overlap during a takeover."""
        lock = os.open(f"{self._path}.lock", os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            yield try_lock_file(lock)
        finally:
            os.close(lock)

    async def load_memory(self) -> LeaseMemory | None:
        """Return what was saved since the machine's boot.  It is always safe to forget it."""
        try:
            _, memory_line = (await asyncio.to_thread(self._path.read_text)).splitlines()
            fields = json.loads(memory_line)
            return LeaseMemory(**fields | {"row": fields["row"] and LeaseRow(**fields["row"])})
        except FileNotFoundError, ValueError, TypeError, KeyError:
            return None

    async def save_memory(self, memory: LeaseMemory, holder: str) -> None:
        """Replace the file."""
        deadline_line = f"{int(memory.permission_ends_s)} {holder}"
        await asyncio.to_thread(self._replace_text, f"{deadline_line}\n{json.dumps(asdict(memory))}\n")

    def _replace_text(self, text: str) -> None:
        draft = Path(f"{self._path}.draft")
        draft.write_text(text)
        draft.chmod(0o644)
        draft.replace(self._path)
