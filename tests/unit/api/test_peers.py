"""A node asks another for the reports that it has missed."""

import asyncio
import ssl

from aiohttp import web
from aiohttp.test_utils import RawTestServer

from flightmode.api.fetch_missing_proxy_reports import poll_proxy_reports
from flightmode.api.routes.alerts import AlertSources
from flightmode.api.routes.context import ApiContext
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.parts.entry.api.routes import build_entry_part
from tests.unit.api.app_setup import Face
from tests.unit.asgi import call
from tests.unit.parts.entry.api.routes_setup import Node
from tests.wait import until


async def test_a_node_that_has_just_started_learns_of_the_proxies_and_the_entries() -> None:
    old, new = Node(), Node()
    await old.read_report("web1")
    await call(old.app, "POST", "/traffic", {"traffic": {}}, certificate="web")

    async def answer(request: web.BaseRequest) -> web.Response:
        reply = await call(old.app, "GET", request.path, certificate="fra")
        return web.Response(body=reply.body, status=reply.status)

    inbox, tls = ReportInbox(lambda: 0.0), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    api = ApiContext(Face(), AlertSources(new.store, "main"), inbox)
    async with RawTestServer(answer) as server:
        peers = [f"http://127.0.0.1:{server.port}"]
        tasks = build_entry_part(api, new.entries, peers, tls).tasks
        asking = asyncio.gather(poll_proxy_reports(inbox, peers, tls), *(run() for run in tasks))
        await until(lambda: new.entries.overview().entries and inbox.current_evidence().proxies)
        asking.cancel()
        await asyncio.gather(asking, return_exceptions=True)
    assert [each.report.machine for each in new.entries.overview().entries] == ["web1"]
