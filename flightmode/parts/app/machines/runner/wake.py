"""Lets the proxy start its machine's runner when a node has a call for it.

The request is an empty file, for which a unit waits.  So the proxy has no right over the runner, and
tells it nothing.  A node says "yes" for as long as a call waits, so a lost request is repeated.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog

from flightmode.config import Config
from flightmode.config.derived.derived_values import api_url, list_database_nodes
from flightmode.model.app.app_report import RUNNER_WANTED
from flightmode.node_client import NodeApiClient
from flightmode.parts.app.machines.runner.paths import HOLD_S, REQUEST_S, WAKE_PATH
from flightmode.pki.tls_contexts import ReloadingClientTls

_log = structlog.get_logger("proxy.runner")

_AFTER_WAKING_S: Final = 0.25
_AFTER_SILENCE_S: Final = 1.0
_AFTER_REFUSAL_S: Final = 5.0
"""A refusal is likely to be repeated."""


class RunnerWaker:
    """Keeps one waiting request at each database node, on a machine of the application."""

    def __init__(
        self, get_config: Callable[[], Config], tls_dir: Path, tls_stem: str, wake_file: Path = Path(RUNNER_WANTED)
    ) -> None:
        self._get_config = get_config
        self._client = NodeApiClient(ReloadingClientTls(tls_dir, tls_stem).current_context)
        self._wake_file = wake_file

    async def run(self) -> None:
        """Run until cancelled, and follow a reload of flightmode.toml."""
        async with self._client:
            while True:
                urls = self._list_urls()
                async with asyncio.TaskGroup() as group:
                    polls = [group.create_task(self._poll(url)) for url in urls]
                    while urls == self._list_urls():  # noqa: ASYNC110
                        await asyncio.sleep(HOLD_S)
                    for poll in polls:
                        poll.cancel()

    def _list_urls(self) -> list[str]:
        """Only the application's machines have the file's directory."""
        config = self._get_config()
        if not (config.app.command and self._wake_file.parent.is_dir()):
            return []
        return [api_url(config, node) + WAKE_PATH for node in list_database_nodes(config)]

    async def _poll(self, url: str) -> None:
        while True:
            answer = await self._client.get(url, REQUEST_S)
            if answer.problem:
                await asyncio.sleep(_AFTER_REFUSAL_S if answer.status else _AFTER_SILENCE_S)
            elif answer.body:
                await self._wake()

    async def _wake(self) -> None:
        try:
            with suppress(FileExistsError):
                self._wake_file.touch(exist_ok=False)
        except OSError as failure:
            _log.error("can't start the runner of releases", why=str(failure))
            await asyncio.sleep(_AFTER_REFUSAL_S)
        await asyncio.sleep(_AFTER_WAKING_S)
