"""Probes this machine's web server from the proxy's process, and has it restarted when it hangs.

`rules/hung_web_server.py` decides.  The request for a restart is a file, which a path unit of systemd watches.  So the
proxy needs no privilege over any other unit.
"""

import asyncio
from collections.abc import Callable
from contextlib import closing
from typing import Final

import structlog

from flightmode.config import Config
from flightmode.config.derived.derive_entry_site import health_check_path, site_of
from flightmode.machine.live_app_settings import AppSettingsFollower
from flightmode.model.web.entry import mark_as_probe
from flightmode.parts.app.workers.local_app_state import AppWatcher
from flightmode.parts.app.workers.rules.hung_web_server import WebProbe, WebSilence, extend_silence, is_restart_due

_log = structlog.get_logger("proxy.web")

_EVERY_S: Final = 10.0
_ANSWER_S: Final = 30.0
"""Generous, because a server with a long queue is slow, and a restart would make that worse."""


async def is_page_answered(port: int, host: str, path: str, within_s: float = _ANSWER_S) -> bool:
    """Whether the local server begins any answer.  Raises OSError if this process can't send the request."""
    headers = f"Host: {host}\r\nX-Forwarded-Proto: https\r\nUser-Agent: Flightmode-probe\r\nConnection: close"
    is_answered = False
    try:
        async with asyncio.timeout(within_s):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with closing(writer):
                writer.write(f"GET {path} HTTP/1.1\r\n{headers}\r\n\r\n".encode())
                # Read it all, or the server would log a broken pipe.
                while await reader.read(65536):
                    is_answered = True
    except (ConnectionError, TimeoutError) as silence:
        _log.debug("the web server's answer is missing or incomplete", why=repr(silence))
    return is_answered


class WebServerGuard:
    """The guard of one machine."""

    def __init__(self, get_config: Callable[[], Config], watcher: AppWatcher) -> None:
        self._get_config = get_config
        self._watcher = watcher
        self._follower = AppSettingsFollower(get_config())
        self._silence: WebSilence | None = None
        self._database_health: set[bool] = set()
        """The results of `observe_database` since the last probe."""

    def observe_database(self, *, is_healthy: bool) -> None:
        """Record one check of the database.  Without any, it does not count as healthy."""
        self._database_health.add(is_healthy)

    async def run(self) -> None:
        """Probe until cancelled."""
        while True:
            await asyncio.sleep(_EVERY_S)
            await self.probe_and_restart()

    async def probe_and_restart(self) -> None:
        """Probe once, and ask for a restart if that is due.  Raises OSError."""
        config = self._get_config()
        watcher = self._watcher
        process = watcher.web_process
        if process is None or not config.app.command:
            self._silence = None
            return
        began_s = watcher.read_uptime_s()
        site = site_of(config)
        host = site.host if site else "localhost"
        path = mark_as_probe(config.app.check_path) if config.app.check_path else health_check_path(config)
        is_answered = await is_page_answered(config.entry.port, host, path)
        is_database_healthy = self._database_health == {True}
        self._database_health = set()
        probe = WebProbe(began_s, process if process == watcher.web_process else None, is_answered, is_database_healthy)
        self._silence = extend_silence(self._silence, probe)
        if self._silence is None:
            return
        start_s = (await asyncio.to_thread(self._follower.read_settings)).start_s
        if is_restart_due(self._silence, watcher.read_uptime_s(), start_s, watcher.read_web_restart_s()):
            _log.warning("the application does not answer, although its database does: restarting it")
            self._silence = None
            watcher.request_web_restart()
