"""Tells systemd that this service works, so that systemd restarts it when it hangs.

Each beat carries the time limit, and no unit has `WatchdogSec=`.  So an older release, which sends
no beat, is never killed under a newer unit.  Source: sd_notify(3), WATCHDOG_USEC.
"""

import asyncio
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import structlog

from flightmode.process.background_tasks import start_lasting_task

_log = structlog.get_logger("systemd")

BEAT_S: Final = 5.0
LIMIT_S: Final = 60
"""Far more than a busy machine delays a process."""
WATCHDOG_OFF: Final = "WATCHDOG_USEC=0"


def is_systemd_service() -> bool:
    """Whether systemd started this process, and listens to it."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


def notify_systemd(news: str, *, may_wait: bool = True) -> None:
    """Send sd_notify(3) lines.  Does nothing without systemd."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    if address.startswith("@"):
        address = "\0" + address[1:]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as to:
        try:
            to.setblocking(may_wait)
            to.connect(address)
            to.send(f"{news}\n".encode())
        except OSError as wrong:
            _log.warning("could not notify systemd", news=news, why=str(wrong))


class SystemdWatchdog:
    """Beats while the event loop runs, and `should_beat` agrees."""

    def __init__(self, limit_s: int) -> None:
        self._limit_s = limit_s
        self.should_beat: Callable[[], bool] = lambda: True

    def require_progress(self, read_mark: Callable[[], object], within_s: float) -> None:
        """Stop beating once `read_mark` has returned the same value for this long.

        The mark must also change while every other service is down.  This counts beats, not
        seconds, so a stall of the whole machine costs only one.
        """
        last, unchanged = read_mark(), 0

        def has_progressed() -> bool:
            nonlocal last, unchanged
            mark = read_mark()
            last, unchanged = mark, unchanged + 1 if mark == last else 0
            if is_stuck := unchanged * BEAT_S > within_s:
                _log.error("the main loop is stuck: systemd will restart this service")
            return not is_stuck

        self.should_beat = has_progressed

    def send_beat(self) -> None:
        """Send one beat, if the service works.  A busy systemd does not hold the caller."""
        if self.should_beat():
            notify_systemd(f"WATCHDOG_USEC={self._limit_s * 10**6}\nWATCHDOG=1", may_wait=False)

    async def run(self) -> None:
        """Beat until cancelled.  Returns at once without systemd."""
        while is_systemd_service():
            self.send_beat()
            await asyncio.sleep(BEAT_S)


@contextmanager
def feed_watchdog(limit_s: int = LIMIT_S) -> Iterator[SystemdWatchdog]:
    """Beat during the block.  The limit stays in force afterwards, because an exit can hang too."""
    watchdog = SystemdWatchdog(limit_s)
    beating = start_lasting_task(watchdog.run)
    try:
        yield watchdog
    finally:
        beating.cancel()
