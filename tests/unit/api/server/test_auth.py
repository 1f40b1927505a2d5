"""The callers that each endpoint admits, and what it does with a malformed body."""

from dataclasses import replace
from functools import cache, partial

import pytest
from starlette.types import ASGIApp

from flightmode.api.openapi import build_openapi_document
from flightmode.api.server.auth import AccessControl
from flightmode.pki.metrics_token import derive_metrics_token
from flightmode.store import keys
from flightmode.store.etcd_messages import build_range_request, build_watch_request
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import APPS, NAMES, TOKEN, Api, Face
from tests.unit.api.apps import ENDPOINTS, make_app
from tests.unit.asgi import call
from tests.unit.operations.checks.behind_setup import Records

ACCESS = AccessControl(
    TOKEN,
    NAMES,
    frozenset(["deputy.anna"]),
    apps=APPS,
    fingerprints={"deputy.anna": frozenset(["new"])},
    entries=frozenset(["entry.web"]),
    witnesses=frozenset(["wit"]),
    node_secret="shared",
    read_ci_fingerprints=lambda: {"github": "new", "gitlab": "other"},
)
METRICS_TOKEN = derive_metrics_token("shared")
ENTRY = {"POST /entry/report", "GET /entry/news"}
RELAY = {
    *("POST /releases/runners/{machine}/calls", "GET /releases/runner/wanted"),
    *("GET /releases/runner/calls", "POST /releases/runner/replies/{call}"),
}
WAKE = {"GET /releases/runner/wanted"}
"""This node has no application, so no machine but a node has a runner."""
ALL = {f"{each.method} {each.path}" for each in ENDPOINTS} - ENTRY - RELAY
PAGES = ("", "desk", "openapi.json", "requests/{id}", "acknowledge/{link}")
PAGES += ("dashboard", "dashboard/now", "dashboard/static/{name}")
STATE = ("status", "primary", "replica", "health", "metrics", "history", "why", "backups")
STRANGER = {f"GET /{each}" for each in (*PAGES, *STATE)} | {"POST /acknowledge/{link}"}
REPORTS = {"POST /traffic", "POST /planned-stop", "POST /drills/writer"}
DEPUTY = {
    *("GET /first-aid", "POST /first-aid", "GET /entry", "GET /jobs"),
    *("GET /alerts", "GET /deeds", "GET /consumers", "POST /alerts/acknowledge"),
    *("GET /dashboard/series", "GET /dashboard/incidents", "GET /dashboard/timeline"),
    *("GET /drills", "GET /drills/history", "GET /drills/plan", "GET /major-upgrade"),
    *(f"GET /record{each}" for each in ("", "/latest", "/samples", "/series", "/uptime")),
    *("GET /queries", "GET /queries/costs"),
    *("GET /releases", "POST /releases/orders"),
    *("POST /switchover", "POST /pause", "POST /resume", "POST /restart"),
}
PROXY = {
    *("GET /alerts", "GET /deeds", "GET /readings", "GET /consumers", "GET /processes"),
    *("GET /limits", "GET /jobs", "GET /passwords", "GET /drills", "GET /drills/history"),
    "GET /releases/wanted",
    *("GET /clients", "GET /traffic", "POST /v3/kv/range", "POST /v3/watch", *REPORTS, *WAKE),
}
WITNESS = {
    *(each for each in DEPUTY | PROXY if each.startswith("GET ")),
    *("GET /alerts/copy", "GET /drills/look", "POST /record/news", "POST /sites"),
} - {
    *WAKE,
    "GET /drills/plan",
    *("GET /releases", "GET /releases/wanted"),
    "GET /queries",
    "GET /queries/costs",
    *(f"GET /dashboard/{e}" for e in ("series", "incidents", "timeline")),
}
UPLOADS = {"GET /releases/settings", "POST /releases/archives/{digest}"}
VERDICTS = ("/primary", "/replica", "/health")
BALANCER = {f"GET {each}" for each in (*VERDICTS, "/acknowledge/{link}")}
BALANCER |= {"POST /acknowledge/{link}"}
_openapi_document = cache(partial(build_openapi_document, ENDPOINTS))


@pytest.fixture(autouse=True)
def _openapi_is_built_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """It takes longer than all other answers of an app together."""
    monkeypatch.setattr("flightmode.api.app.build_openapi_document", lambda _, version: _openapi_document(version))


def node(*, has_public_status: bool = True) -> ASGIApp:
    access = replace(ACCESS, has_public_status=has_public_status)
    return make_app(Face(), MemoryStore(MemoryCluster()), "main", access, Records())


@pytest.mark.parametrize(
    ("certificate", "fingerprint", "token", "admitted"),
    [
        (None, None, "", STRANGER),
        ("deputy.anna", "new", "", STRANGER | DEPUTY),
        ("deputy.anna", "lost", "", STRANGER),
        ("deputy.removed", "new", "", STRANGER),
        ("ci/github", "new", "", STRANGER | UPLOADS | {"GET /releases", "POST /releases/orders"}),
        ("ci/github", "other", "", STRANGER),
        ("ci/removed", "new", "", STRANGER),
        ("web", "any", "", STRANGER | PROXY),
        ("retired", "any", "", STRANGER),
        ("entry.web", "any", "", STRANGER | ENTRY),
        ("entry.retired", "any", "", STRANGER),
        ("wit", "any", "", STRANGER | WITNESS),
        ("ams", "any", "", ALL | RELAY),
        ("operator", "any", "", ALL),
        (None, None, TOKEN, ALL - REPORTS - UPLOADS),
        ("web", "any", TOKEN, (ALL | WAKE) - UPLOADS),
    ],
)
async def test_each_caller_is_admitted_to_exactly_its_list(
    certificate: str | None, fingerprint: str | None, token: str, admitted: set[str]
) -> None:
    assert await list_admitted(node(), certificate, fingerprint, token) == admitted


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("certificate", "token", "admitted"),
    [
        (None, "shared", BALANCER),
        (None, METRICS_TOKEN, BALANCER | {"GET /metrics"}),
        ("entry.web", "", BALANCER | ENTRY),
        ("web", "", STRANGER | PROXY),
        ("wit", "", STRANGER | WITNESS),
    ],
)
async def test_without_a_public_status_only_strangers_lose_something(
    certificate: str | None, token: str, admitted: set[str]
) -> None:
    app = node(has_public_status=False)
    assert await list_admitted(app, certificate, "any", token) == admitted


async def test_without_a_public_status_a_stranger_gets_only_yes_or_no() -> None:
    app = node(has_public_status=False)
    for path in VERDICTS:
        known = await call(app, "GET", path, certificate="wit")
        stranger = await call(app, "GET", path)
        assert (stranger.status, stranger.json) == (known.status, {"ok": known.json["ok"]})
        assert "node" in known.json


async def list_admitted(app: ASGIApp, certificate: str | None, fingerprint: str | None, token: str) -> set[str]:
    found, headers = set(), {"Authorization": f"Bearer {token}"}
    for each in ENDPOINTS:
        # The owner asks first, so that a cached answer would show.
        await call(app, each.method, each.path, b"?", certificate="operator")
        reply = await call(
            app,
            each.method,
            each.path,
            b"?",
            certificate=certificate,
            fingerprint=fingerprint,
            headers=headers,
        )
        if reply.status != 403:
            found.add(f"{each.method} {each.path}")
        assert reply.status != 500
        assert reply.headers["x-frame-options"] == "DENY"
        assert "frame-ancestors 'none'" in reply.headers["content-security-policy"]
    return found


async def test_a_certificate_on_no_list_sees_a_stranger_s_status() -> None:
    app = make_app(Face(now=1e6), MemoryStore(MemoryCluster()), "main", ACCESS)
    known = await call(app, "GET", "/status", certificate="deputy.anna", fingerprint="new")
    lost = await call(app, "GET", "/status", certificate="deputy.anna", fingerprint="lost")
    assert lost.json == (await call(app, "GET", "/status")).json != known.json
    assert lost.json == (await call(app, "GET", "/status", certificate="entry.web")).json


async def test_only_a_proxy_s_read_counts_as_its_sign_of_life() -> None:
    app, body = node(), build_range_request(keys.cluster_prefix("main"))
    await call(app, "POST", "/v3/kv/range", body, headers={"Authorization": f"Bearer {TOKEN}"})
    await call(app, "POST", "/v3/kv/range", body, certificate="web")
    heard = (await call(app, "GET", "/traffic", certificate="ams")).json["proxies"]
    assert [each["proxy"] for each in heard] == ["web"]


@pytest.mark.parametrize(
    "body",
    [
        b"[" * 4000,
        b"[" * 4000 + b"]" * 4000,
        b'{"a":' * 4000,
        b"\xff\xfe\x00",
        b'"\\ud800"',
        b"NaN",
    ],
    ids=lambda body: repr(body[:6]),
)
async def test_deep_or_odd_json_is_a_400_everywhere(body: bytes) -> None:
    app = node()
    for each in ENDPOINTS:
        if each.method == "POST" and not (each.signed or each.relays or each.takes_bytes):
            by = "entry.web" if f"POST {each.path}" in ENTRY else "operator"
            reply = await call(app, "POST", each.path, body, certificate=by)
            assert (reply.status, reply.json["error"]["code"]) == (400, "FM502"), each.path


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/fly", {"until_wall_s": float("inf")}),
        ("/fly", {"until_wall_s": 1e15}),
        ("/traffic", {"traffic": {"pools": [{"database": "", "user": "", "slow": 10**400}]}}),
        ("/traffic", {"traffic": {"probed": {"failing_s": "nan"}}}),
        ("/v3/watch", build_watch_request(keys.cluster_prefix("main"), 10**30)),
    ],
    ids=lambda each: str(each)[:30],
)
async def test_a_number_that_no_answer_could_hold_is_refused(path: str, body: object) -> None:
    assert (await call(node(), "POST", path, body, certificate="ams")).status == 400


async def test_an_odd_host_and_an_unknown_path_get_ordinary_answers() -> None:
    assert (await call(Api().app, "GET", "/status", headers={"Host": "["})).status == 200
    assert (await Api().get("/nothing")).headers["x-content-type-options"] == "nosniff"
