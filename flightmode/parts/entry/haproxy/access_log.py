"""Takes HAProxy's datagrams about requests, and writes the access log."""

import asyncio
import math
import os
import shutil
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog

from flightmode.model.web.access_log import SOCKET, LoggedRequest
from flightmode.model.web.entry import EntryReport, EntryRequests, EntrySite
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.parts.entry.haproxy.access_log_files import AccessLogFiles
from flightmode.parts.entry.haproxy.rules.access_log import (
    DATAGRAM_BYTES,
    LostRequests,
    format_line,
    format_time,
    parse_datagram,
)
from flightmode.parts.entry.haproxy.rules.stats import SPARE_BYTES
from flightmode.process.background_tasks import start_lasting_task

_log = structlog.get_logger("entry.access_log")

LINES_PER_S: Final = 5000
"""More lines would take the processor from the application just when it is busiest."""
_EXPIRES_EVERY_S: Final = 60.0
_BINDS_AGAIN_S: Final = 5.0
_QUEUE_LENGTH: Final = Path("/proc/sys/net/unix/max_dgram_qlen")
"""How many datagrams the kernel queues for a socket.  systemd raises it from 10 to 512."""
_LONGEST_PAUSE_S: Final = 0.05


class AccessLogCollector:
    """Keeps one entry's access log.  Its failures cost lines, and never a request or a report."""

    def __init__(self, settings: EntrySettings, now_s: Callable[[], float], wall_s: Callable[[], float]) -> None:
        self._settings = settings
        self._now_s = now_s
        self._wall_s = wall_s
        self._is_on = settings.site.has_access_log
        self._files = AccessLogFiles(Path(settings.state_dir))
        self._batches: list[tuple[float, list[bytes]]] = []
        """The datagrams that wait to be written, each batch with its time."""
        self._lost = LostRequests()
        self._has_begun = False
        self._datagrams = 0
        self._expired_s = -math.inf
        self._problem = ""

    def observe_report(self, report: EntryReport, site: EntrySite, _requests: EntryRequests) -> EntryReport:
        """Follow the site's setting."""
        self._is_on = site.has_access_log
        return report

    async def run(self) -> None:
        """Work until cancelled.  The files expire also while the socket can't be opened."""
        listening = start_lasting_task(self._listen)
        try:
            while True:
                await asyncio.sleep(1)
                lines = "".join(self._process_batches()).encode()
                # A busy disk can hold a write for seconds, and the controller must go on meanwhile.
                await asyncio.to_thread(self._write_lines, lines)
        finally:
            listening.cancel()
            await asyncio.wait([listening])

    async def _listen(self) -> None:
        path = f"{self._settings.run_dir}/{SOCKET}"
        while True:
            try:
                with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
                    receiver.setblocking(False)
                    with suppress(FileNotFoundError):
                        os.unlink(path)
                    receiver.bind(path)
                    await self._receive(receiver, _choose_pause_s())
            except OSError as wrong:
                self._note_problem(f"{path}: {wrong}")
            await asyncio.sleep(_BINDS_AGAIN_S)

    async def _receive(self, receiver: socket.socket, pause_s: float) -> None:
        """Read in batches, because waking up for a line costs more than the line."""
        loop = asyncio.get_running_loop()
        while True:
            if self._datagrams < LINES_PER_S:
                datagrams = [await loop.sock_recv(receiver, DATAGRAM_BYTES)]
                with suppress(BlockingIOError):
                    for _ in range(LINES_PER_S - self._datagrams - 1):
                        datagrams.append(receiver.recv(DATAGRAM_BYTES))
                self._batches.append((self._wall_s(), datagrams))
                self._datagrams += len(datagrams)
            await asyncio.sleep(pause_s)

    def _process_batches(self) -> list[str]:
        """Return the lines of the requests that have come."""
        batches = self._batches
        self._batches = []
        self._datagrams = 0
        lines: list[str] = []
        requests: list[LoggedRequest] = []
        for wall_s, datagrams in batches:
            time_text = format_time(wall_s)
            batch = [request for request in map(parse_datagram, datagrams) if request is not None]
            if batch and not self._has_begun:
                self._has_begun = True
                if all(request.number > 0 for request in batch):
                    lines.append(f"{time_text} the controller has started: earlier requests may be missing\n")
            lines += [format_line(request, time_text) for request in batch]
            requests += batch
        lost = self._lost.count_new(requests)
        if lost:
            lines.append(f"{format_time(self._wall_s())} requests that are missing above: {lost}\n")
        return lines

    def _write_lines(self, lines: bytes) -> None:
        try:
            if not self._is_on:
                self._files.delete()
                self._expired_s = -math.inf
                return
            if self._now_s() - self._expired_s >= _EXPIRES_EVERY_S:
                self._expired_s = self._now_s()
                self._files.expire(self._wall_s())
            if lines and shutil.disk_usage(self._settings.state_dir).free < SPARE_BYTES:
                self._note_problem("the disk is nearly full")
            elif lines:
                self._files.append(lines)
                self._problem = ""
        except OSError as wrong:
            self._note_problem(str(wrong))

    def _note_problem(self, problem: str) -> None:
        if problem != self._problem:
            _log.warning("the access log can't be written", why=problem)
        self._problem = problem


def _choose_pause_s() -> float:
    """Return a pause in which the highest logged rate does not overfill the socket's queue."""
    try:
        datagrams = int(_QUEUE_LENGTH.read_text())
    except OSError:
        # Some containers hide the file.  This is the kernel's default.
        datagrams = 10
    return min(_LONGEST_PAUSE_S, datagrams / LINES_PER_S)
