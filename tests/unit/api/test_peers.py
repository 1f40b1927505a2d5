"""A node asks another for the reports that it has missed."""

import asyncio
import ssl

from aiohttp import web
from aiohttp.test_utils import RawTestServer

from flightmode.api.peer_reports import poll_peer_reports
from flightmode.api.state.report_inbox import ReportInbox
from tests.unit.api.routes.test_entry import Node
from tests.unit.asgi import call
from tests.wait import until


async def test_a_node_that_has_just_started_learns_of_the_proxies_and_the_entries() -> None:
    old, new = Node(), Node()
    await old.read_report("web1")
    await call(old.app, "POST", "/traffic", {"traffic": {}}, certificate="web")

    async def answer(request: web.BaseRequest) -> web.Response:
        reply = await call(old.app, "GET", request.path, certificate="fra")
        return web.Response(body=reply.body, status=reply.status)

    inbox, tls = (
        ReportInbox(lambda: 0.0, entries=new.entries),
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
    )
    async with RawTestServer(answer) as server:
        asking = asyncio.create_task(poll_peer_reports(inbox, [f"http://127.0.0.1:{server.port}"], tls))
        await until(lambda: new.entries.overview().entries and inbox.current_evidence().proxies)
        asking.cancel()
        await asyncio.gather(asking, return_exceptions=True)
    assert [each.report.machine for each in new.entries.overview().entries] == ["web1"]
