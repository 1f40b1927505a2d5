"""The recipes for Hetzner and DigitalOcean, against local imitations of their APIs."""

import json
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from flightmode.errors import HookFailed
from flightmode.model.web.entry import EntryMachine
from flightmode.model.web.floating_address import FloatingSettings
from flightmode.parts.entry.floating import cloud_api, digitalocean, hetzner
from flightmode.parts.entry.floating.address_hook import HookProgram

TOKEN, ADDRESS, OWN, WANTED = "token-of-the-test", "203.0.113.9", "192.0.2.57", 57
Answer = tuple[int, Any]


@dataclass
class Cloud:
    """A project with 60 servers.  An action ends after two further requests."""

    name: str
    url: str = ""
    holder: int | None = 1
    pending: tuple[int | None, int] | None = None
    """The next holder, and the requests until then."""
    troubles: list[str] = field(default_factory=list)
    """What happens to the next POSTs."""
    must_unassign: bool = False
    posts: int = 0
    requests: int = 0
    has_failed: bool = False

    def answer(self, path: str, page: int, body: Any) -> Answer | None:
        self.requests += 1
        if self.pending is not None:
            target, left = self.pending
            self.pending = (target, left - 1) if left else None
            self.holder = self.holder if left or self.has_failed else target
        if body is not None:
            return self._post(path, body)
        ids, has_more = range(1, 61)[50 * (page - 1) : 50 * page], page == 1
        get = self._of_hetzner if self.name == "hetzner" else self._of_digitalocean
        found = get(ids, has_more).get(path)
        return (200, found) if found else self.error(404, "not_found", "not found")

    def error(self, status: int, code: str, message: str) -> Answer:
        if self.name == "hetzner":
            return status, {"error": {"code": code, "message": message}}
        return status, {"id": code, "message": message}

    def _post(self, path: str, body: Any) -> Answer | None:
        self.posts += 1
        trouble = self.troubles.pop(0) if self.troubles else ""
        if trouble == "limit":
            return self.error(429, "rate_limit_exceeded", "limit reached")
        if trouble == "region":
            return self.error(422, "invalid_input", "the server is in another region")
        if trouble == "locked" or self.pending is not None:
            if self.name == "hetzner":
                return self.error(423, "locked", "an action is already running")
            return self.error(422, "unprocessable_entity", "Droplet already has a pending event.")
        target = {
            "/floating_ips/7/actions/assign": body.get("server"),
            "/floating_ips/7/actions/unassign": None,
            f"/reserved_ips/{ADDRESS}/actions": body.get("type") == "assign" and body["droplet_id"],
        }[path]
        if self.must_unassign and target and self.holder:
            return self.error(422, "floating_ip_assigned", "already assigned")
        self.pending, self.has_failed = (target, 2), trouble == "fails"
        status = "running" if self.name == "hetzner" else "in-progress"
        return None if trouble == "lost" else (201, {"action": {"id": 5, "status": status}})

    def _of_hetzner(self, ids: range, has_more: bool) -> dict[str, Any]:
        nets = ({"ipv4": {"ip": f"192.0.2.{id}"}, "ipv6": None} for id in ids)
        servers = [{"id": id, "public_net": net} for id, net in zip(ids, nets, strict=True)]
        for each in servers:
            each["private_net"] = [{"ip": f"10.0.0.{each['id'] % 50}"}]
        ours = {"id": 7, "ip": ADDRESS, "server": self.holder, "blocked": False}
        other = {"id": 8, "ip": "2001:db8::/64", "server": WANTED, "blocked": False}
        status = "running" if self.pending else "error" if self.has_failed else "success"
        return {
            "/servers": {
                "servers": servers,
                "meta": {"pagination": {"next_page": 2 if has_more else None}},
            },
            "/floating_ips": {"floating_ips": [other, ours]},
            "/floating_ips/7": {"floating_ip": ours},
            "/actions/5": {"action": {"id": 5, "status": status, "error": {"message": "failed"}}},
        }

    def _of_digitalocean(self, ids: range, has_more: bool) -> dict[str, Any]:
        def droplet(id: int) -> Any:
            return {"id": id, "networks": {"v4": [{"ip_address": f"192.0.2.{id}"}], "v6": []}}

        held = {"droplet": self.holder and droplet(self.holder), "locked": bool(self.pending)}
        return {
            "/droplets": {
                "droplets": list(map(droplet, ids)),
                "links": {"pages": {"next": "?page=2"}} if has_more else {},
            },
            f"/reserved_ips/{ADDRESS}": {"reserved_ip": held},
        }

    def assign(self, address: str = ADDRESS, own: str = OWN, token: str = TOKEN) -> None:
        step = hetzner.assign_address if self.name == "hetzner" else digitalocean.assign_address
        cloud_api.retry_until_done(step, cloud_api.CloudApi(self.url, token, 28.0), address, [own])


def serving(state: Cloud) -> HTTPServer:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url, size = urlsplit(self.path), int(self.headers.get("Content-Length", 0))
            body = json.loads(self.rfile.read(size)) if self.command == "POST" else None
            answer: Answer | None = state.error(401, "unauthorized", "unable to authenticate")
            if self.headers["Authorization"] == f"Bearer {TOKEN}":
                page = int(parse_qs(url.query).get("page", ["1"])[0])
                answer = state.answer(url.path.removeprefix("/v1"), page, body)
            if answer is not None:
                self.send_response_only(answer[0])
                self.end_headers()
                self.wfile.write(json.dumps(answer[1]).encode())

        do_POST = do_GET

    return HTTPServer(("127.0.0.1", 0), Handler)


@pytest.fixture(params=["hetzner", "digitalocean"])
def provider(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cloud]:
    slept_s: list[float] = []
    clock = SimpleNamespace(sleep=slept_s.append, monotonic=lambda: sum(slept_s))
    monkeypatch.setattr(cloud_api, "time", clock)
    state = Cloud(request.param)
    with serving(state) as server:
        state.url = f"http://127.0.0.1:{server.server_port}/v1"
        threading.Thread(target=server.serve_forever, args=(0.005,)).start()
        yield state
        server.shutdown()


@pytest.mark.parametrize("trouble", ["", "limit", "locked", "lost", "fails"])
def test_it_returns_when_the_address_has_arrived(provider: Cloud, trouble: str) -> None:
    provider.troubles = [trouble]
    provider.assign()
    assert (provider.holder, provider.pending) == (WANTED, None)
    posts = provider.posts
    provider.assign()
    assert provider.posts == posts


@pytest.mark.parametrize("provider", ["hetzner"], indirect=True)
def test_hetzner_unassigns_only_on_demand_and_finds_an_ipv6_address(provider: Cloud) -> None:
    provider.assign("2001:db8::1")
    assert provider.posts == 0
    provider.must_unassign = True
    provider.assign()
    assert provider.holder == WANTED


@pytest.mark.parametrize("provider", ["hetzner"], indirect=True)
def test_a_private_address_must_be_that_of_only_one_server(provider: Cloud) -> None:
    provider.assign(own="10.0.0.20")
    with pytest.raises(cloud_api.FatalCloudError, match="several servers"):
        provider.assign(own="10.0.0.7")
    assert provider.holder == 20


def test_a_lasting_lock_ends_with_its_reason_after_few_requests(provider: Cloud) -> None:
    provider.troubles = ["locked"] * 100
    with pytest.raises(cloud_api.FatalCloudError, match="already"):
        provider.assign()
    assert provider.requests < 50


def test_a_refusal_is_not_repeated_and_says_why(provider: Cloud) -> None:
    with pytest.raises(cloud_api.FatalCloudError, match="HTTP 401: unable to authenticate"):
        provider.assign(token="revoked")
    with pytest.raises(cloud_api.FatalCloudError, match=r"with the address 198\.51\.100\.1"):
        provider.assign(own="198.51.100.1")
    with pytest.raises(cloud_api.FatalCloudError, match=r"no Floating IP|not found"):
        provider.assign("203.0.113.10")
    provider.troubles = ["region"]
    with pytest.raises(cloud_api.FatalCloudError, match="another region"):
        provider.assign()
    assert (provider.posts, provider.holder) == (1, 1)


@pytest.mark.slow
async def test_a_recipe_runs_as_the_hook(provider: Cloud, tmp_path: Path) -> None:
    secret, machine = tmp_path / "floating", EntryMachine("ams", "ams", (OWN,))
    hook = HookProgram(FloatingSettings(ADDRESS, provider.name, api_url=provider.url), tmp_path, secret)
    with pytest.raises(HookFailed, match="floating is missing"):
        await hook("assign", machine)
    secret.write_bytes(f'\ufeffexport TOKEN="{TOKEN}"\r\n'.encode())
    await hook.check_access()
    assert (provider.requests, provider.posts) == (1, 0)
    provider.holder = WANTED
    await hook("assign", machine)
    with pytest.raises(HookFailed, match=r"with the address 198\.51\.100\.1"):
        await hook("assign", EntryMachine("fra", "fra", ("198.51.100.1",)))
    secret.write_text("revoked")
    with pytest.raises(HookFailed, match="HTTP 401"):
        await hook.check_access()
