"""Keeps the workers and jobs of a machine that has booted from running an outdated release.

systemd-tmpfiles creates the file `app_paths.BOOT_HOLD` at each boot, and at no other time.  While it exists, this
machine takes no lease and claims no job, and each worker waits in `machines/provision/run_in_release.sh`.  The unit
counts as started meanwhile, so neither the boot nor `systemctl restart` waits.  The step `Switch` removes the file, and
so does the proxy, with `BootHold`.

The hold has no time limit while the nodes name another release, even if the catch-up keeps failing.  A task that
waits, or that another machine takes, is not lost.  Old code may drop a task that it does not know, or write wrong data.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import structlog

from flightmode.model.app import app_paths
from flightmode.model.app.releases import WANTED_PATH
from flightmode.node_client import NodeApiClient

_log = structlog.get_logger("proxy.workers")


@dataclass(frozen=True, slots=True)
class HoldTimes:
    """How long the proxy waits for the nodes."""

    answer_s: float = 2.0
    every_s: float = 1.0
    first_answer_s: float = 15.0
    """Without any answer in this time, the workers start."""
    next_answer_s: float = 300.0
    """A machine that is known to be behind waits this long for an answer.  A failover is shorter."""


@dataclass(frozen=True, slots=True)
class WantedRelease:
    """The nodes' answer."""

    name: str = ""
    """Empty if no node knows it."""
    is_answered: bool = False


async def ask_wanted_release(client: NodeApiClient, urls: Sequence[str], within_s: float) -> WantedRelease:
    """Ask all nodes, and return the first name, so that a dead node delays no boot."""
    requests = [asyncio.create_task(client.get(url + WANTED_PATH, within_s)) for url in urls]
    is_answered = False
    try:
        for request in asyncio.as_completed(requests):
            reply = await request
            match reply.status, reply.parse_json():
                case 200, {"release": str(name)} if name:
                    return WantedRelease(name, is_answered=True)
                case 200 | 404, _:
                    # A node that `provision` has not given [app] yet answers 404.
                    is_answered = True
        return WantedRelease(is_answered=is_answered)
    finally:
        for task in requests:
            task.cancel()
        await asyncio.gather(*requests, return_exceptions=True)


@dataclass(frozen=True, slots=True)
class BootHold:
    """Asks the nodes which release this machine should run, and ends the hold when the workers may start."""

    client: NodeApiClient
    list_urls: Callable[[], Sequence[str]]
    root: Path = Path("/")
    times: HoldTimes = HoldTimes()

    @property
    def _file(self) -> Path:
        return self.root / app_paths.BOOT_HOLD.removeprefix("/")

    async def run(self) -> None:
        """Return when the hold has ended.  Raises OSError."""
        try:
            async with self.client:
                why = await self._wait_for_reason_to_start()
            self._file.unlink()
        except FileNotFoundError:
            # There was no hold, or a switch has ended it.
            return
        _log.info("the workers and jobs may start", why=why)

    async def _wait_for_reason_to_start(self) -> str:
        now_s = asyncio.get_running_loop().time
        answered_s = now_s()
        while True:
            # The file remembers this across a restart of the proxy.
            is_behind = self._file.stat().st_size > 0
            if not self._read_release():
                return "this machine has no release yet"
            wanted = await ask_wanted_release(self.client, self.list_urls(), self.times.answer_s)
            if wanted.name and wanted.name == self._read_release():
                return "this machine has the wanted release"
            if wanted.name:
                answered_s = now_s()
                if not is_behind:
                    self._mark_as_behind(wanted.name)
            elif wanted.is_answered and not is_behind:
                return "no node knows of a wanted release"
            elif now_s() - answered_s >= (self.times.next_answer_s if is_behind else self.times.first_answer_s):
                return "no node names the wanted release"
            await asyncio.sleep(self.times.every_s)

    def _read_release(self) -> str:
        link = self.root / app_paths.CURRENT.removeprefix("/")
        return link.readlink().name if link.is_symlink() else ""

    def _mark_as_behind(self, wanted: str) -> None:
        # This mode does not create the file again, if a switch has just removed it.
        with self._file.open("r+") as file:
            file.write("behind\n")
        _log.warning("the workers and jobs wait until this machine has the wanted release", wanted=wanted)
