"""Reads the report of this machine's scheduler, and notices if it stays away."""

import asyncio
import json
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from typing import Final

from flightmode.errors import RecordUnreadable
from flightmode.model.web import scheduler
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.model.web.scheduler_report import SchedulerReport
from flightmode.operations.clients.https import HttpStream
from flightmode.parts.entry.haproxy.rules.access_log import mask_path
from flightmode.parts.entry.haproxy.rules.load_history import LoadHistory
from flightmode.store import codec

SILENT_S: Final = 20.0
"""How long the scheduler may be silent.  A restart, or the replacement of a hung worker, takes less."""
_REPORT_TIMEOUT_S: Final = 0.5
_LONGEST_PAGE_NAME: Final = 80


class SchedulerWatch:
    """Asks one entry's scheduler, and remembers its last answer."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._history = LoadHistory()
        self._last: SchedulerReport | None = None
        self._silent_since_s: float | None = None

    async def read_report(self, settings: EntrySettings) -> tuple[SchedulerReport | None, list[str]]:
        """Ask once, and return the report and the problems.

        During a short silence the last report holds, because an overloaded machine may answer late.
        """
        if not settings.site.has_scheduler:
            self._last = None
            self._silent_since_s = None
        elif (report := await _fetch_report(f"{settings.run_dir}/{scheduler.SOCKET}")) is not None:
            report = self._history.add_report(report, self._now_s())
            self._last = report if settings.site.has_access_log else _hide_address(report)
            self._silent_since_s = None
        elif self._silent_since_s is None:
            self._silent_since_s = self._now_s()
        elif self._now_s() - self._silent_since_s >= SILENT_S:
            return None, [f"{scheduler.UNIT} does not answer, so the application is not protected from overload"]
        return self._last, []


async def _fetch_report(socket_path: str) -> SchedulerReport | None:
    """Return None if no report comes in time."""
    body = b""
    try:
        async with asyncio.timeout(_REPORT_TIMEOUT_S):
            with closing(HttpStream(*await asyncio.open_unix_connection(socket_path))) as stream:
                status, _ = await stream.send_request("GET", "/", [("Host", "scheduler"), (scheduler.HEADER, "report")])
                while (part := await stream.read_body_part()) is not None:
                    body += part
        report = codec.from_data(SchedulerReport, json.loads(body))
    except OSError, ValueError, RecordUnreadable:
        return None
    if status != 200:
        return None
    return replace(report, page=report.page and replace(report.page, name=mask_page(report.page.name)))


def _hide_address(report: SchedulerReport) -> SchedulerReport:
    """Whoever turns the access log off wants no address stored, and the nodes' records would keep this one."""
    return replace(report, client=report.client and replace(report.client, name="(address hidden)"))


def mask_page(name: str) -> str:
    """Mask a name like `GET /orders/*?page` as the access log masks a path.  A client has chosen each part of it."""
    page, mark, query = name.partition("?")
    parameters = "&".join(map(_mask_part, query.split("&"))) if query else ""
    return f"{' '.join(map(_mask_part, page.split(' ', 1)))}{mark}{parameters}"[:_LONGEST_PAGE_NAME]


def _mask_part(text: str) -> str:
    return mask_path(text.encode(errors="replace")).replace("%2A", "*")
