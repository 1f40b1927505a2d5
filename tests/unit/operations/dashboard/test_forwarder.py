"""The local port admits one browser, and forwards only the page's own requests."""

import asyncio
import re
import stat
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from flightmode.api.server.auth import CallerKind
from flightmode.errors import NodeUnreachable, NotAllowed, PortTaken, WrongAnswer
from flightmode.model.monitoring.status import Status
from flightmode.operations.clients.api import StatusAnswer
from flightmode.operations.clients.https import HttpsReply, RequestNotSent
from flightmode.parts.dashboard.operations.browser_session import TOKEN_S, BrowserSession
from flightmode.parts.dashboard.operations.forwarder import BUTTONS, build_forwarder_app
from flightmode.parts.dashboard.operations.local_server import (
    check_page_is_served,
    listen_on_loopback,
    private_link_file,
)
from flightmode.parts.dashboard.operations.node_failover_client import DashboardNodePool, ForwardedRequest
from tests.unit.api.apps import ENDPOINTS
from tests.unit.asgi import call

HOST = "127.0.0.1:7000"
BUTTON = {"origin": f"http://{HOST}", "content-type": "application/json"}
HANGS = "hangs"


class Port:
    """The application, with three nodes that do what `does` says, and a browser."""

    def __init__(self, **does: object) -> None:
        self.now_s, self.does, self.cookie = 0.0, does, ""
        self.sent: list[tuple[str, ForwardedRequest]] = []
        self.session = BrowserSession(7000, lambda: self.now_s)
        self.nodes = DashboardNodePool(["a", "b", "c"], self.send, patience_s=0.01)
        self.app = build_forwarder_app(self.session, self.nodes)

    async def send(self, node: str, request: ForwardedRequest) -> HttpsReply:
        self.sent.append((node, request))
        what = self.does.get(node, 200)
        if what == HANGS:
            await asyncio.Event().wait()
        if isinstance(what, Exception):
            raise what
        if isinstance(what, HttpsReply):
            return what
        assert isinstance(what, int)
        headers = {"content-security-policy": "the node's", "set-cookie": "a=b"}
        return HttpsReply(what, headers, node.encode())

    async def follow(self, link: str, host: str = HOST):
        return await call(self.app, "GET", "/", query=urlsplit(link).query, headers={"host": host})

    async def logged_in(self) -> Port:
        reply = await self.follow(self.session.new_login_link())
        self.cookie = reply.headers["set-cookie"].partition(";")[0]
        return self

    async def ask(self, method: str, path: str, headers=None, body=None, query: str = ""):
        headers = {"host": HOST, "cookie": self.cookie, **(headers or {})}
        path = f"/{self.session.prefix}{path}"
        return await call(self.app, method, path, body, query=query, headers=headers)

    @property
    def asked(self) -> list[str]:
        return [node for node, _ in self.sent]


async def test_a_link_works_once_and_gives_a_cookie_for_the_secret_path_only() -> None:
    port = Port()
    link = port.session.new_login_link()
    assert port.session.prefix not in link
    assert (await port.follow(link + "x")).status == 403
    first = await port.follow(link)
    assert f'url=/{port.session.prefix}/dashboard"' in first.body.decode()
    flags = set(first.headers["set-cookie"].split("; ")[1:])
    assert flags == {"HttpOnly", f"Path=/{port.session.prefix}/", "SameSite=strict"}
    for again in (link, "/?token=", "/?token=None", "/?token=%C3%A4"):
        second = await port.follow(again)
        assert (second.status, "set-cookie" in second.headers) == (403, False)
        assert port.session.prefix not in second.body.decode()


async def test_a_link_expires_and_a_new_one_replaces_it() -> None:
    port = Port()
    replaced, link = port.session.new_login_link(), port.session.new_login_link()
    assert (await port.follow(replaced)).status == 403
    assert (await port.follow(link, host="rebound.test:7000")).status == 403
    port.now_s = TOKEN_S
    assert (await port.follow(link)).status == 403


async def test_the_page_is_forwarded_with_its_policy_and_without_the_cookie() -> None:
    port = await Port().logged_in()
    headers = {"if-none-match": "x", "authorization": "y", "origin": f"http://{HOST}"}
    reply = await port.ask("GET", "/dashboard/series", headers, query="from=1")
    sent = ForwardedRequest("GET", "/dashboard/series?from=1", {"if-none-match": "x"})
    assert port.sent == [("a", sent)]
    assert (reply.body, reply.headers["content-security-policy"]) == (b"a", "the node's")
    assert "set-cookie" not in reply.headers
    assert (await port.ask("POST", "/pause", BUTTON, b"{}")).status == 200
    assert port.sent[1] == ("a", ForwardedRequest("POST", "/pause", body=b"{}"))


@pytest.mark.parametrize(
    ("method", "path", "headers"),
    [
        ("GET", "/dashboard", {"cookie": ""}),
        ("GET", "/dashboard", {"cookie": "flightmode=wrong"}),
        ("GET", "x/dashboard", {}),
        ("GET", "/dashboard", {"host": "rebound.test:7000"}),
        ("GET", "/dashboard", {"sec-fetch-site": "same-site"}),
        ("GET", "/dashboard", {"origin": "http://127.0.0.1:7001"}),
        ("GET", "/dashboard/../passwords", {}),
        ("GET", "/dashboard/a\n", {}),
        ("GET", "/alerts/copy", {}),
        ("POST", "/failover", BUTTON),
        ("POST", "/dashboard", BUTTON),
        ("PUT", "/pause", BUTTON),
        ("POST", "/pause", {"content-type": "application/json"}),
        ("POST", "/pause", BUTTON | {"origin": "null"}),
        ("POST", "/pause", BUTTON | {"sec-fetch-site": "cross-site"}),
        ("POST", "/pause", BUTTON | {"content-type": "text/plain"}),
    ],
)
async def test_other_requests_reach_no_node(method: str, path: str, headers) -> None:
    port = await Port().logged_in()
    assert (await port.ask(method, path, headers)).status in (400, 403)
    assert port.sent == []


async def test_a_huge_body_reaches_no_node() -> None:
    port = await Port().logged_in()
    assert (await port.ask("POST", "/pause", BUTTON, b" " * 70000)).status == 400


def test_every_button_is_one_that_a_deputy_may_press() -> None:
    allowed = {e.path for e in ENDPOINTS if e.method == "POST" and CallerKind.DEPUTY in e.admits}
    assert allowed >= BUTTONS


@pytest.mark.parametrize("fault", [HANGS, RequestNotSent("refused"), ValueError("cut off"), 503, 404])
async def test_reads_move_to_the_next_node_and_stay_there(fault: object) -> None:
    port = await Port(a=fault, c=HANGS).logged_in()
    assert (await port.ask("GET", "/dashboard/now")).body == b"b"
    port.sent.clear()
    await port.ask("GET", "/dashboard/now")
    assert port.asked[0] == "b"


async def test_a_button_moves_on_only_if_nothing_was_sent() -> None:
    port = await Port(a=RequestNotSent("refused"), b=503).logged_in()
    assert (await port.ask("POST", "/switchover", BUTTON)).status == 503
    assert port.asked == ["a", "b"]


async def test_first_aid_is_followed_at_a_node_that_can_have_taken_it() -> None:
    port = await Port().logged_in()
    port.nodes.witnesses = {"a"}
    assert (await port.ask("GET", "/first-aid")).body == b"b"


async def test_a_button_passes_over_the_witness() -> None:
    port = await Port(a=HttpsReply(503, {}, b'{"error":{"code":"FM510"}}')).logged_in()
    assert (await port.ask("POST", "/switchover", BUTTON)).body == b"b"


@pytest.mark.parametrize("fault", [HANGS, ConnectionResetError(), ValueError("cut off")])
async def test_a_button_with_an_unknown_outcome_is_never_repeated(fault: object) -> None:
    port = await Port(a=fault).logged_in()
    port.nodes.answer_s = 0.01
    reply = await port.ask("POST", "/switchover", BUTTON)
    assert (reply.status, port.asked) == (504, ["a"])
    assert "may have been carried out" in reply.json["error"]["message"]


async def test_the_browser_hears_that_no_node_answers() -> None:
    port = await Port(**dict.fromkeys("abc", RequestNotSent("<b>"))).logged_in()
    assert (await port.ask("GET", "/dashboard/now")).json["error"]["code"] == NodeUnreachable.code
    page = await port.ask("GET", "/dashboard", {"accept": "text/html"})
    assert (page.status, b"c: &lt;b&gt;" in page.body) == (502, True)


def test_a_node_that_knows_nothing_new_is_left() -> None:
    def status(node: str, age_s: float = 0.0, store: bool = True) -> StatusAnswer:
        return StatusAnswer(node, Status(node, age_s=age_s, store_reachable=store), {})

    nodes = Port().nodes
    nodes.skip_stale_node([status("b"), status("a", 1.0)])
    nodes.skip_stale_node([status("b", store=False)])
    assert nodes.order[0] == "a"
    nodes.skip_stale_node([status("a", store=False), status("b", 60.0), status("c")])
    assert nodes.order[0] == "c"


async def test_the_command_tells_a_missing_page_from_a_refused_certificate() -> None:
    await check_page_is_served(Port(a=404).nodes)
    with pytest.raises(WrongAnswer):
        await check_page_is_served(Port(a=404, b=404, c=RequestNotSent()).nodes)
    with pytest.raises(NotAllowed):
        await check_page_is_served(Port(**dict.fromkeys("abc", 403)).nodes)


def test_the_port_is_on_loopback_and_a_taken_one_is_an_error() -> None:
    with listen_on_loopback(0) as first:
        host, port = first.getsockname()
        assert host == "127.0.0.1"
        with pytest.raises(PortTaken, match="in use"):
            listen_on_loopback(port)


def test_the_browser_s_argument_is_a_private_file_without_the_token() -> None:
    with private_link_file() as hide:
        url = hide("http://127.0.0.1:1/?token=SECRET")
        path = Path(urlsplit(url).path)
        assert "SECRET" not in url
        assert re.search(r"refresh.*token=SECRET", path.read_text())
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert not path.exists()


def test_a_browser_that_is_a_snap_can_read_the_file(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    with private_link_file() as hide:
        assert not hide("x").startswith(tmp_path.as_uri())
    (tmp_path / "snap").mkdir()
    with private_link_file() as hide:
        assert hide("x").startswith(f"{tmp_path.as_uri()}/flightmode-")
    assert [each.name for each in tmp_path.iterdir()] == ["snap"]
