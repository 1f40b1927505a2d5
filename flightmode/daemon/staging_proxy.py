"""Runs the proxy of a staging copy as a child of the steward."""

import asyncio
import sys
from pathlib import Path
from typing import Final

SETTINGS: Final = "proxy.json"
"""The proxy's settings file in the copy's directory."""


class CopyProxy:
    """Starts and stops the one proxy process of a staging copy."""

    def __init__(self, settings: Path) -> None:
        """`settings`: a file in the copy's directory."""
        self._settings = settings
        self._process: asyncio.subprocess.Process | None = None

    def lives(self) -> bool:
        return self._process is not None and self._process.returncode is None

    async def start(self) -> None:
        """Start the proxy, unless the copy is from an older version and has no settings for one."""
        if not self._settings.exists():
            return
        argv = (sys.executable, "-m", "flightmode.proxy.staging_main", str(self._settings))
        null = asyncio.subprocess.DEVNULL
        self._process = await asyncio.create_subprocess_exec(*argv, stdin=null, stdout=null)

    async def stop(self) -> None:
        if self._process is not None and self._process.returncode is None:
            self._process.kill()
            await self._process.wait()
