"""The setup that `test_outside_heartbeat.py` shares with other tests."""

from dataclasses import dataclass, field

from aiohttp import web
from aiohttp.test_utils import TestServer


@dataclass
class Service:
    """Answers as Healthchecks does, and records each ping with its time."""

    body: str = "OK"
    status: int = 200
    is_healthchecks: bool = True
    now_s: float = 0.0
    pings: list[tuple[float, str]] = field(default_factory=list)

    def server(self) -> TestServer:
        async def hear(request: web.Request) -> web.Response:
            assert request.query_string == "key=s3cret"
            self.pings.append((self.now_s, request.path))
            headers = {"Ping-Body-Limit": "10000"} if self.is_healthchecks else {}
            return web.Response(text=self.body, status=self.status, headers=headers)

        app = web.Application()
        app.router.add_get("/{path:.*}", hear)
        return TestServer(app, host="127.0.0.1")
