"""Whose picture of the cluster a steward believes."""

import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from flightmode.alert.book import Book
from flightmode.alert.offline import OfflineBook
from flightmode.steward.alerts.status_client import ApiStatusClient
from flightmode.store import codec


@asynccontextmanager
async def eyes(**age_s: float | None) -> AsyncIterator[ApiStatusClient]:
    """Nodes by name, with the age of what each shows; None: it does not answer."""
    async with AsyncExitStack() as stack:
        urls = {}
        for name, age in age_s.items():

            async def status(_: web.Request, name: str = name, age: float | None = age):
                if age is None:
                    raise web.HTTPServiceUnavailable
                return web.json_response({"node": name, "age_s": age})

            app = web.Application()
            app.router.add_get("/status", status)
            server = TestServer(app)
            await server.start_server()
            stack.push_async_callback(server.close)
            urls[name] = str(server.make_url("")).rstrip("/")
        yield ApiStatusClient("ams", urls, ssl.create_default_context())


async def believed(**age_s: float | None) -> str | None:
    async with eyes(**age_s) as looking:
        found = await looking.status()
        return None if found is None else found["node"]


async def test_its_own_node_is_believed_while_the_agent_there_looks() -> None:
    assert await believed(wit=0.1, fra=0.1, ams=1.5) == "ams"


async def test_an_agent_that_hangs_is_not_believed() -> None:
    assert await believed(ams=12.0, fra=None, wit=0.4) == "wit"


@pytest.mark.parametrize(
    ("health", "speaks"),
    [
        ({"ok": True, "speaks": True}, True),
        ({"ok": False, "speaks": True}, True),
        ({"ok": True, "speaks": False}, False),
        ({"ok": True}, True),
        ({"error": {"code": "FM503", "message": "the agent has not looked for 9 s"}}, False),
    ],
)
async def test_a_node_speaks_if_its_steward_can(health: dict[str, object], speaks: bool) -> None:
    """One of an older version does not say it."""

    async def answer(_: web.Request) -> web.Response:
        return web.json_response(health)

    app = web.Application()
    app.router.add_get("/health", answer)
    async with TestServer(app) as server:
        url = str(server.make_url("")).rstrip("/")
        looking = ApiStatusClient(
            "ams", {"ams": url, "fra": url + "1"}, ssl.create_default_context()
        )
        assert await looking.is_sending("ams") is speaks
        assert not await looking.is_sending("fra")


async def test_what_people_were_told_is_asked_of_each_node_that_has_it() -> None:
    """One of an older version, and one that is down, have nothing to say."""
    said = OfflineBook("ams", 7.0, Book(next_id=3))

    async def copy(_: web.Request) -> web.Response:
        return web.Response(body=codec.dump(said), content_type="application/json")

    async def older(_: web.Request) -> web.Response:
        return web.json_response({"error": {"code": "FM502"}}, status=404)

    app = web.Application()
    app.router.add_get("/ams/alerts/copy", copy)
    app.router.add_get("/fra/alerts/copy", older)
    async with TestServer(app) as server:
        url = str(server.make_url("")).rstrip("/")
        urls = {name: f"{url}/{name}" for name in ("ams", "fra", "wit")}
        looking = ApiStatusClient("wit", urls, ssl.create_default_context())
        assert await looking.told(["ams", "fra", "wit"]) == [said]


async def test_the_changes_of_the_primary_are_a_list() -> None:
    """What `flightmode preflight` asks for as well."""

    async def history(_: web.Request) -> web.Response:
        return web.json_response([{"term": 1}])

    app = web.Application()
    app.router.add_get("/history", history)
    async with TestServer(app) as server:
        url = str(server.make_url("")).rstrip("/")
        looking = ApiStatusClient("ams", {"ams": url}, ssl.create_default_context())
        assert await looking.ask("/history?count=200") == [{"term": 1}]
        assert await looking.ask("/nothing") is None


async def test_an_old_picture_is_better_than_none() -> None:
    assert await believed(ams=30.0, fra=12.0, wit=None) == "fra"
    assert await believed(ams=None, fra=None) is None
