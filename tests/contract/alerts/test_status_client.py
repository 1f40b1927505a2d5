"""How a steward queries the nodes, and which node's status it uses."""

import json
import ssl
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from flightmode.alerts.rules.book import AlertBook
from flightmode.alerts.rules.offline import OfflineBook
from flightmode.alerts.rules.signals import signals_from_status
from flightmode.alerts.status_client import ApiStatusClient
from flightmode.model.monitoring.status import Status
from flightmode.store import codec

ANSWERS = Path(__file__).parents[1] / "status_answers"
"""What the oldest supported release answers to GET /status for a healthy cluster."""


async def status_from(**bodies: object) -> Status | None:
    """Ask nodes that answer with these bodies.  None: that node does not answer."""

    async def status(request: web.Request) -> web.Response:
        body = bodies[request.match_info["node"]]
        if body is None:
            raise web.HTTPServiceUnavailable
        return web.json_response(body)

    app = web.Application()
    app.router.add_get("/{node}/status", status)
    async with TestServer(app) as server:
        urls = {name: str(server.make_url(f"/{name}")) for name in bodies}
        return await ApiStatusClient("ams", urls, ssl.create_default_context()).status()


async def believed(**age_s: float | None) -> str | None:
    found = await status_from(
        **{
            name: None if age is None else {"node": name, "age_s": age, "findings": [], "store_reachable": True}
            for name, age in age_s.items()
        }
    )
    return None if found is None else found.node


def released(commit: str) -> dict[str, Any]:
    answer: dict[str, Any] = json.loads((ANSWERS / f"{commit}.json").read_text())
    return answer


async def test_the_answer_of_the_oldest_supported_release_is_read() -> None:
    found = await status_from(ams=released("efdf1e11"))
    assert found is not None
    assert (found.writes, found.store_reachable, found.findings) == ("ams", True, ())
    assert [each.name for each in found.nodes if each.heard] == ["ams", "fra", "wit"]
    assert signals_from_status(found) == ()


async def test_keys_and_levels_of_a_newer_version_stop_no_alert() -> None:
    finding = {"code": "FM000", "level": "worse", "what": "it is new", "since_wall_s": 1.0}
    found = await status_from(ams={**released("efdf1e11"), "new": [], "findings": [finding]})
    assert found is not None
    assert [(each.code, each.cause) for each in signals_from_status(found)] == [("FM000", "it is new")]


@pytest.mark.parametrize("own", [{}, {"age_s": 0.1, "findings": "none"}])
async def test_a_node_that_says_too_little_is_passed_over(own: dict[str, Any]) -> None:
    found = await status_from(ams=own, fra={**released("efdf1e11"), "node": "fra"})
    assert found is not None
    assert found.node == "fra"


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
        ({"ok": True, "speaks": None}, True),
        ({"error": {"code": "FM503", "message": "the agent has not looked for 9 s"}}, False),
    ],
)
async def test_a_node_speaks_if_its_steward_can(health: dict[str, object], speaks: bool) -> None:
    async def answer(_: web.Request) -> web.Response:
        return web.json_response(health)

    app = web.Application()
    app.router.add_get("/health", answer)
    async with TestServer(app) as server:
        url = str(server.make_url("")).rstrip("/")
        looking = ApiStatusClient("ams", {"ams": url, "fra": url + "1"}, ssl.create_default_context())
        assert await looking.is_sending("ams") is speaks
        assert not await looking.is_sending("fra")


async def test_what_people_were_told_is_asked_of_each_node_that_has_it() -> None:
    """A node that answers with an error has no alert book to give.  Neither has one that is down."""
    said = OfflineBook("ams", 7.0, AlertBook(next_id=3))

    async def copy(_: web.Request) -> web.Response:
        return web.Response(body=codec.dump(said), content_type="application/json")

    async def refuse(_: web.Request) -> web.Response:
        return web.json_response({"error": {"code": "FM502"}}, status=404)

    app = web.Application()
    app.router.add_get("/ams/alerts/copy", copy)
    app.router.add_get("/fra/alerts/copy", refuse)
    async with TestServer(app) as server:
        url = str(server.make_url("")).rstrip("/")
        urls = {name: f"{url}/{name}" for name in ("ams", "fra", "wit")}
        looking = ApiStatusClient("wit", urls, ssl.create_default_context())
        assert await looking.fetch_alert_books(["ams", "fra", "wit"]) == [said]


async def test_the_changes_of_the_primary_are_a_list() -> None:
    """`flightmode preflight` uses the same route."""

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
