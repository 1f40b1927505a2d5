"""Runs a real ntfy server on loopback, for tests and benchmarks.  It contacts no other host."""

import asyncio
import json
import re
import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import aiohttp

from chaos.programs import bin_dir

NTFY: Final = bin_dir("ntfy-2.21.0") / "ntfy"
_STARTS_S: Final = 60.0
_PHONE: Final = "127.0.0.2"
"""ntfy limits each IP address, and a phone doesn't share the cluster's."""


@dataclass(frozen=True, slots=True)
class RealNtfy:
    """A running server, and a phone that uses it."""

    url: str
    phone: aiohttp.ClientSession
    _config: Path

    async def command(self, *words: str, password: str = "") -> str:
        """Run `ntfy user`, `ntfy access` or `ntfy token`, and return what it prints."""
        process = await asyncio.create_subprocess_exec(
            NTFY,
            *words,
            env={"NTFY_CONFIG_FILE": str(self._config), "NTFY_PASSWORD": password},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        said = (await process.communicate())[0].decode()
        if process.returncode:
            raise RuntimeError(f"ntfy {' '.join(words)}: {said}")
        return said

    async def messages(self, topic: str, token: str = "") -> list[dict[str, Any]]:
        """Return the messages of a topic, as a reader gets them."""
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        url = f"{self.url}/{topic}/json?poll=1"
        async with self.phone.get(url, headers=headers, raise_for_status=True) as reply:
            return [json.loads(line) for line in (await reply.read()).splitlines()]

    async def press(self, message: Mapping[str, Any]) -> int:
        """Make the request of a message's button, as the app does.  Return the HTTP status."""
        (button,) = message["actions"]
        request = self.phone.request(
            button["method"], button["url"], headers=button.get("headers"), data=button["body"]
        )
        async with request as reply:
            return reply.status

    async def requests(self, status: str = r"\d+") -> int:
        """Return how many requests the server has answered, with that HTTP status or with any."""
        async with self.phone.get(f"{self.url}/metrics", raise_for_status=True) as reply:
            line = rf'^ntfy_http_requests_total{{http_code="{status}".*}} (\d+)$'
            return sum(map(int, re.findall(line, await reply.text(), re.MULTILINE)))


@asynccontextmanager
async def real_ntfy(room: Path, port: int, host: str = "127.0.0.1", **settings: object) -> AsyncIterator[RealNtfy]:
    """Run a server with the default limits.  `settings` are further keys of its server.yml."""
    config = room / "server.yml"
    settings |= {"listen_http": f"{host}:{port}", "enable_metrics": True}
    config.write_text(json.dumps({key.replace("_", "-"): each for key, each in settings.items()}))
    with (room / "ntfy.log").open("wb") as log:
        process = await asyncio.create_subprocess_exec(
            NTFY, "serve", "--config", config, env={}, stdout=log, stderr=log
        )
    try:
        async with asyncio.timeout(_STARTS_S):
            while not _listens(host, port):
                if process.returncode is not None:
                    raise RuntimeError((room / "ntfy.log").read_text())
                await asyncio.sleep(0.05)
        connector = aiohttp.TCPConnector(local_addr=(_PHONE, 0))
        async with aiohttp.ClientSession(connector=connector) as phone:
            yield RealNtfy(f"http://{host}:{port}", phone, config)
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


def _listens(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0
