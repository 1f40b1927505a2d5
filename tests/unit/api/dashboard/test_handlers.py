"""The page itself: its policy, its files, and what it costs while nobody opens it."""

import hashlib
import re
import tomllib
from pathlib import Path

import pytest

from flightmode.parts.dashboard.operations.forwarder import BUTTONS
from tests.unit.api.dashboard.node import DEPUTY, Node
from tests.unit.asgi import call

ROOT = Path(__file__).parents[4]
PAGE = ROOT / "flightmode" / "parts" / "dashboard" / "api"
DYGRAPHS = "065bb9a7158dadc02b1c204b962dcc45279304dffbe80d5cb898ff33afac5c40"
"""The SHA-256 of dygraph.min.js in Debian's libjs-dygraphs 2.2.1-1."""


@pytest.mark.parametrize("path", ["/dashboard", "/desk"])
async def test_the_page_may_load_only_its_own_files(path: str) -> None:
    node = Node()
    reply = await node.get(path)
    rules = dict(e.split(" ", 1) for e in reply.headers["content-security-policy"].split("; "))
    assert rules == {
        **dict.fromkeys(("default-src", "form-action", "base-uri", "frame-ancestors"), "'none'"),
        **dict.fromkeys(("script-src", "style-src", "img-src", "connect-src"), "'self'"),
    }
    assert reply.headers["cache-control"] == "no-store"
    html = reply.body.decode()
    assert 'data-contact="waiting"' in html
    assert not re.search(r"<style| style=| on\w+=|<script(?![^>]* src=)", html)
    for link in re.findall(r'(?:src|href)="([^#"][^"]*)"', html):
        assert (await node.get(f"/{link}", by=None)).status == 200, link


@pytest.mark.parametrize(
    ("by", "has_plots", "has_queries"),
    [("operator", True, True), (DEPUTY, True, False), ("web", False, False), (None, False, False)],
)
async def test_only_the_owner_gets_the_queries(by: str | None, has_plots: bool, has_queries: bool) -> None:
    node = Node()
    html = (await node.get("/desk", by=by)).body
    assert (b"plot-commits" in html, b"Slowest queries" in html) == (has_plots, has_queries)
    for path in ("/dashboard/queries", "/statements"):
        assert (await node.get(path, by=by)).status == (200 if has_queries else 403)


async def test_a_file_has_its_type_and_is_sent_once() -> None:
    node = Node()
    reply = await node.get("/dashboard/static/plots.js")
    assert reply.headers["content-type"].startswith("text/javascript")
    for tag, status in ((reply.headers["etag"], 304), ('"old"', 200)):
        headers = {"If-None-Match": tag}
        again = await call(node.app, "GET", "/dashboard/static/plots.js", headers=headers)
        assert again.status == status
    for name in ("..", "handlers.py", "../handlers.py"):
        assert (await node.get(f"/dashboard/static/{name}")).status == 404


async def test_the_local_port_forwards_every_button() -> None:
    templates = "".join(each.read_text() for each in (PAGE / "templates").iterdir())
    paths = re.findall(r'(?:data-post=|button\()"([\w/-]+)"', templates)
    assert {f"/{each}" for each in paths} == BUTTONS


def test_the_chart_library_is_unchanged_and_has_its_licence() -> None:
    assert hashlib.sha256((PAGE / "static/dygraph.min.js").read_bytes()).hexdigest() == DYGRAPHS
    assert "MIT" in (PAGE / "static/dygraph-LICENSE.txt").read_text()


@pytest.mark.slow
def test_a_wheel_holds_the_templates_and_the_static_files() -> None:
    data = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
    packed = {
        file
        for package, patterns in data["package-data"].items()
        for pattern in patterns
        for file in (ROOT / package.replace(".", "/")).glob(pattern)
    }
    assert {*PAGE.glob("static/*"), *PAGE.glob("templates/*")} <= packed
