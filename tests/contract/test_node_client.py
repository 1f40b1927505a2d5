"""What the client of the nodes' API returns for each way in which a request can end."""

import asyncio
import ssl

from aiohttp import web
from aiohttp.test_utils import RawTestServer

from flightmode.errors import FileMissing
from flightmode.node_client import NodeApiClient, NodeReply

TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


async def answer(request: web.BaseRequest) -> web.Response:
    if request.path == "/hangs":
        await asyncio.Event().wait()
    if request.path == "/refuses":
        return web.Response(text="a key", status=403)
    return web.json_response([request.method, request.content_type, await request.text()])


async def test_each_node_has_its_own_reply_and_a_problem_quotes_no_body() -> None:
    async with RawTestServer(answer) as server, NodeApiClient(lambda: TLS) as client:
        refused, taken = await client.all([str(server.make_url(each)) for each in ("/refuses", "/")], 60, b"{}")
        silent = await client.get(str(server.make_url("/hangs")), 0.05)
    assert (refused, refused.parse_json()) == (NodeReply(403, b"a key", "HTTP 403"), None)
    assert (taken.problem, taken.parse_json()) == ("", ["POST", "application/json", "{}"])
    assert silent == NodeReply(0, b"", "no answer in time")


async def test_nothing_is_sent_without_the_certificates() -> None:
    def get_tls() -> ssl.SSLContext:
        raise FileMissing("ca.crt is missing")

    async with RawTestServer(answer) as server, NodeApiClient(get_tls) as client:
        reply = await client.get(str(server.make_url("/")), 60)
    assert reply.status == 0
    assert "ca.crt is missing" in reply.problem
