"""The ACME adapter against pebble and Knot, and against answers that pebble can't give.

A small web server stands in for the entries; `integration/test_entry_certificate.py` has HAProxy.
"""

import asyncio
import json
import socket
import ssl
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
import trustme

from bench.harness.ports import free_port
from chaos.knot import Knot, real_knot
from chaos.pebble import Pebble, real_pebble
from flightmode.config import parse_config
from flightmode.config.derived.derive_entry_site import site_of
from flightmode.errors import AcmeError, OrderFailed
from flightmode.model.web.entry import (
    CertificateSubject,
    DnsDutyState,
    DnsRecordSet,
    EntryMachine,
    EntrySite,
    OpenOrder,
)
from flightmode.parts.entry.certificates.acme.client import handle_call
from flightmode.parts.entry.certificates.acme.subprocess_client import ChildAuthority
from flightmode.parts.entry.certificates.http_challenge import HttpChallengeCheck
from flightmode.parts.entry.hooks.steward import build_entry_duties
from flightmode.steward.duty import DutyPlacement
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.config.rules.entry_rules_setup import with_entry
from tests.wait import NEVER_S, WAIT_S

SHOP, WWW, LOST = "shop.example.test", "www.example.test", "lost.example.test"
RECORDS = ("shop 1 A 127.0.0.1", "www 1 CNAME shop", "lost 1 A 127.0.0.1")
LIFETIME_S = 45 * 86400
KEY, THUMBPRINT = handle_call("new_key", (), ())["result"]
Reply = tuple[int, dict[str, str], str]


@contextmanager
def serving(reply_to: Callable[[str, str], Reply], tls: ssl.SSLContext | None = None) -> Iterator[int]:
    """Answer each Host and path on a free port of 127.0.0.1."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, headers, body = reply_to(self.headers["Host"], self.path)
            self.send_response_only(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else body.encode())

        do_POST = do_HEAD = do_GET

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def as_an_entry(host: str, path: str) -> Reply:
    token = path.removeprefix("/.well-known/acme-challenge/")
    return (200, {}, f"{token}.{THUMBPRINT}") if host.startswith((SHOP, WWW)) else (404, {}, "")


@pytest.fixture(scope="module")
def http_port() -> Iterator[int]:
    with serving(as_an_entry) as port:
        yield port


@pytest.fixture(scope="module")
def knot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Knot]:
    with real_knot(tmp_path_factory.mktemp("knot"), free_port(), records=RECORDS) as server:
        yield server


@pytest.fixture(scope="module")
def pebble(tmp_path_factory: pytest.TempPathFactory, knot: Knot, http_port: int) -> Iterator[Pebble]:
    with real_pebble(
        tmp_path_factory.mktemp("pebble"),
        dns=(knot.address, knot.port),
        http_port=http_port,
        lifetime_s=LIFETIME_S,
        bad_nonces_percent=40,
    ) as server:
        yield server


def call(pebble: Pebble, domains: tuple[str, ...], verb: str, *arguments: str) -> dict[str, Any]:
    return handle_call(verb, arguments, (pebble.directory, domains, "jo@example.test", pebble.roots))


# ------------------------------------------------------------------------- pebble


@pytest.mark.slow
async def test_another_process_fetches_the_same_certificate_again(pebble: Pebble) -> None:
    url, key, wall_s = call(pebble, (SHOP, WWW), "place", KEY)["result"]
    assert pebble.issued() == 0
    first, _ = call(pebble, (SHOP, WWW), "finish", KEY, url, key)["result"]
    child = ChildAuthority(CertificateSubject(pebble.directory, (SHOP, WWW)), "", lambda: pebble.roots)
    pem, issued = await child.finish(KEY, OpenOrder(url, key))
    assert (pem, pebble.issued()) == (first, 1)
    assert pem.endswith(key)
    assert issued.begins_wall_s >= wall_s
    assert issued.ends_wall_s - issued.begins_wall_s == pytest.approx(LIFETIME_S, abs=1)
    _, other, _ = call(pebble, (SHOP,), "place", KEY)["result"]
    refused = call(pebble, (SHOP, WWW), "finish", KEY, url, other)
    assert "useless certificate: the private key belongs to none" in refused["problem"]


@pytest.mark.slow
async def test_a_failed_validation_ends_the_order_and_names_the_domain(pebble: Pebble) -> None:
    domains = (SHOP, LOST)
    url, key, _ = call(pebble, domains, "place", KEY)["result"]
    child = ChildAuthority(CertificateSubject(pebble.directory, domains), "", lambda: pebble.roots)
    with pytest.raises(OrderFailed, match=r"could not validate lost\.example\.test: .*404.*port 80"):
        await child.finish(KEY, OpenOrder(url, key))
    forgotten = call(pebble, domains, "finish", KEY, f"{url}x", key)
    assert (forgotten["has_ended"], "forgotten" in forgotten["problem"]) == (True, True)


@pytest.mark.slow
def test_wrong_settings_name_what_to_correct(pebble: Pebble) -> None:
    def problem(directory: str, roots: str) -> str:
        return str(handle_call("advice", ("",), (directory, (SHOP,), "", roots))["problem"])

    assert "into the secret entry-ca" in problem(pebble.directory, "")
    assert "entry-ca is not in PEM" in problem(pebble.directory, "hello")
    assert "Check entry.acme_directory" in problem(f"{pebble.directory}x", pebble.roots)
    assert "does not answer." in problem(f"https://127.0.0.1:{free_port()}/dir", pebble.roots)


# ------------------------------------------------------------------------- other answers

THEIR_TIME = datetime(2031, 5, 1, tzinfo=UTC).timestamp()
PEM = trustme.CA().issue_cert(SHOP).cert_chain_pems[0].bytes().decode()


@dataclass
class Imitation:
    """An authority in the year 2031, which gives one reply to all but the first steps."""

    reply: Reply = (500, {}, "")
    port: int = 0

    def reply_to(self, host: str, path: str) -> Reply:
        names = ("newNonce", "newAccount", "renewalInfo")
        directory = json.dumps({each: f"http://{host}/{each}" for each in names})
        first: dict[str, Reply] = {"/dir": (200, {}, directory), "/newNonce": (200, {}, "")}
        status, headers, body = first.get(path, self.reply)
        return (
            status,
            {"Date": "Thu, 01 May 2031 00:00:00 GMT", "Replay-Nonce": "AA", **headers},
            body,
        )

    def call(self, verb: str, argument: str) -> dict[str, Any]:
        return handle_call(verb, (argument,), (f"http://127.0.0.1:{self.port}/dir", (SHOP,), "", ""))


@pytest.fixture
def imitation() -> Iterator[Imitation]:
    one = Imitation()
    with serving(one.reply_to) as one.port:
        yield one


@pytest.mark.parametrize("retry_after", ["7200", "Thu, 01 May 2031 02:00:00 GMT"])
def test_a_rate_limit_says_how_long_to_wait(imitation: Imitation, retry_after: str) -> None:
    error = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too\n\x1bmany"}
    imitation.reply = 429, {"Retry-After": retry_after}, json.dumps(error)
    got = imitation.call("place", KEY)
    assert (got["retry_after_s"], got["has_ended"]) == (7200, False)
    assert got["problem"].startswith('the authority refuses: "too many". Stop other programs')


def test_advice_has_the_authority_s_time_and_window(imitation: Imitation) -> None:
    assert imitation.call("advice", PEM)["result"] == (THEIR_TIME, None, None)
    window = {"start": "2031-05-01T00:01:00Z", "end": "2031-05-01T02:02:00+02:00"}
    imitation.reply = 200, {"Retry-After": "600"}, json.dumps({"suggestedWindow": window})
    wanted = THEIR_TIME, (THEIR_TIME + 60, THEIR_TIME + 120), 600
    assert imitation.call("advice", PEM)["result"] == wanted


# ------------------------------------------------------------------------- the child process


@pytest.mark.slow
async def test_a_cancelled_call_kills_its_process_and_a_late_one_is_an_error() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(WAIT_S)
        subject = CertificateSubject(f"http://127.0.0.1:{silent.getsockname()[1]}/dir", (SHOP,))
        child = ChildAuthority(subject, "", str, NEVER_S)
        task = asyncio.create_task(child.place(KEY))
        connection, _ = await asyncio.to_thread(silent.accept)
        with connection:
            task.cancel()
            await asyncio.wait({task})
            # With a living child, `recv` would raise BlockingIOError.
            connection.setblocking(False)
            with suppress(ConnectionResetError):
                while connection.recv(4096):
                    continue
        with pytest.raises(AcmeError, match=r"did not finish within 0\.01 s"):
            await replace(child, within_s=0.01).advice("")


@pytest.mark.slow
def test_the_steward_loads_none_of_the_libraries() -> None:
    program = "import sys, flightmode.parts.entry.hooks.steward; print(*sys.modules)"
    loaded = subprocess.check_output((sys.executable, "-c", program), text=True).split()
    assert not {"acme", "cryptography", "requests", "dns.resolver"} & set(loaded)


# ------------------------------------------------------------------------- our own challenge


async def test_every_address_in_dns_must_answer_our_own_challenge(knot: Knot, http_port: int) -> None:
    async def obstacle(*domains: str, thumbprint: str = THUMBPRINT) -> str:
        site = EntrySite(domains, (EntryMachine("ams", "", ("127.0.0.1",)),), http_port=http_port)
        challenge = HttpChallengeCheck(site, (knot.address,), knot.port, WAIT_S)
        return await challenge.find_obstacle(thumbprint, DnsDutyState(), 0)

    assert await obstacle(SHOP, WWW) == ""
    assert "its answer is wrong. Check that the entry on ams" in await obstacle(SHOP, thumbprint="x")
    assert f"{LOST} fails the authority's challenge at 127.0.0.1: it answers with HTTP 404" in (
        await obstacle(SHOP, LOST)
    )
    assert "Add them at your DNS provider: 127.0.0.1" in await obstacle("new.example.test")
    assert "Check the domain's name servers" in await obstacle("another.test")


async def test_the_address_of_a_cdn_is_not_to_be_removed(http_port: int) -> None:
    site = EntrySite((SHOP,), (), http_port=http_port, ttl_s=1, trusted_proxies=("::1", "127.0.0.2/31"))
    ledger = DnsDutyState(records=(DnsRecordSet(SHOP, "A", ("127.0.0.2",), 1),))
    found = await HttpChallengeCheck(site, within_s=WAIT_S).find_obstacle(THUMBPRINT, ledger, 0)
    assert "Have your CDN pass /.well-known/acme-challenge/ on" in found


async def test_the_ledger_names_the_addresses_if_we_manage_them(http_port: int) -> None:
    async def obstacle(*addresses: str) -> str:
        challenge = HttpChallengeCheck(EntrySite((SHOP,), (), http_port=http_port, ttl_s=1), within_s=WAIT_S)
        ledger = DnsDutyState(records=(DnsRecordSet(SHOP, "A", addresses, 1),))
        return await challenge.find_obstacle(THUMBPRINT, ledger, 0)

    assert await obstacle("127.0.0.1") == ""
    assert "has no addresses in DNS yet" in await obstacle()
    assert (await obstacle("127.0.0.1", "127.0.0.2")).endswith(
        "at 127.0.0.2: the connection failed: Connection refused. It is no entry's address: "
        "remove it from DNS, or replace it with an entry's"
    )


async def test_a_node_behind_nat_asks_its_own_entry_at_its_host(http_port: int) -> None:
    machines = (EntryMachine("ams", "127.0.0.1", ("127.0.0.2",)),)
    site = EntrySite((SHOP,), machines, http_port=http_port, ttl_s=1)
    ledger = DnsDutyState(records=(DnsRecordSet(SHOP, "A", ("127.0.0.2",), 1),))
    for me, is_blocked in (("ams", False), ("fra", True)):
        found = await HttpChallengeCheck(site, within_s=WAIT_S, me=me).find_obstacle(THUMBPRINT, ledger, 0)
        assert bool(found) is is_blocked


async def test_a_cdn_may_redirect_the_challenge_to_https() -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    trustme.CA().issue_cert("placeholder.test").configure_cert(tls)

    def redirect(host: str, path: str) -> Reply:
        return 301, {"Location": f"https://{host}:{https_port}{path}"}, ""

    with serving(as_an_entry, tls) as https_port, serving(redirect) as port:
        challenge = HttpChallengeCheck(EntrySite((SHOP,), (), http_port=port, ttl_s=1), within_s=WAIT_S)
        ledger = DnsDutyState(records=(DnsRecordSet(SHOP, "A", ("127.0.0.1",), 1),))
        assert await challenge.find_obstacle(THUMBPRINT, ledger, 0) == ""


@pytest.mark.parametrize(("kind", "where"), [("acme", [DutyPlacement.ANYWHERE]), ("own", [])])
def test_one_steward_orders_unless_the_certificate_is_the_user_s(kind: str, where: list[DutyPlacement]) -> None:
    config = parse_config(with_entry(certificate=kind, acme_directory="https://127.0.0.1:1/dir"))
    site = site_of(config)
    assert site is not None
    duties = build_entry_duties(config, site, "ams", MemoryStore(MemoryCluster()))
    assert [each.where for each in duties if each.name == "certificate"] == where
