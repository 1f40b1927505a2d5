"""The proxy of a copy for staging, as a process beside the steward.  Implements
`steward.staging.Pool`."""

import asyncio
import sys
from pathlib import Path
from typing import Final

SETTINGS: Final = "proxy.json"
"""In the copy's directory."""


class CopyProxy:
    """One at most."""

    def __init__(self, settings: Path) -> None:
        """`settings`: a file in the copy's directory."""
        self._settings = settings
        self._process: asyncio.subprocess.Process | None = None

    def lives(self) -> bool:
        return self._process is not None and self._process.returncode is None

    async def start(self) -> None:
        """A copy that an older version made has none."""
        if not self._settings.exists():
            return
        argv = (sys.executable, "-m", "flightmode.proxy.staging_main", str(self._settings))
        null = asyncio.subprocess.DEVNULL
        self._process = await asyncio.create_subprocess_exec(*argv, stdin=null, stdout=null)

    async def stop(self) -> None:
        if self._process is not None and self._process.returncode is None:
            self._process.kill()
            await self._process.wait()
