"""The web entry with real HAProxy.  The tests step its controller themselves."""

import asyncio
import hashlib
import os
import socket
import ssl
from pathlib import Path

import pytest

from chaos.entries import DOMAIN, HAPROXY
from flightmode import process
from flightmode.daemon.entry import prepare_haproxy_config, wait_for_haproxy_config
from flightmode.errors import HaproxyRefuses, HaproxySilent
from flightmode.model.web.entry import EntryRequests, MachineDrain, MaintenanceMode
from flightmode.model.web.entry_controller_settings import CERTIFICATE, PAGE_BYTES, SETTINGS
from flightmode.pki import CertificateAuthority
from tests.integration.entry_bed import Bed, bed_of, controller_of
from tests.integration.entry_setup import WEB1_DRAINED, status_at_peer_port
from tests.wait import until

ODD_PATH = '/up/it\'s/"$HOME"/%25[src]/\\n,{a}?b=(c)'
PAGE = "<p>100% 'zurück' \"%[src]\" ${HOME} \\n # 再见</p>\n".encode().ljust(PAGE_BYTES, b".")
FORGED = {
    "X-Forwarded-For": "192.0.2.1, 192.0.2.2",
    "X_Forwarded_For": "192.0.2.1",
    "x-forwarded-proto": "http",
    "X-Forwarded-Host": "other.test",
    "X-Forwarded-Port": "1",
    "X-Forwarded-Ssl": "off",
    "X-Forwarded-Check": "1",
    "Forwarded": "for=192.0.2.1",
    "X-Real-IP": "192.0.2.1",
    "CF-Connecting-IP": "192.0.2.1",
    "Client-IP": "192.0.2.1",
    "X-Original-Forwarded-For": "192.0.2.1",
    "SCRIPT_NAME": "/other",
    "Connection": "keep-alive, X-Forwarded-For, Upgrade",
    "Upgrade": "h2c",
}
USUAL = ("accept", "accept-encoding", "host", "user-agent")


async def headers_hold(bed: Bed, app: str, client: str = "127.0.0.1") -> None:
    answer = await bed.ask("web1", headers=FORGED)
    assert answer.app == app
    assert [each for each in answer.sent if each[0] not in USUAL] == [
        *([] if client == "127.0.0.1" else [("cf-connecting-ip", client)]),
        ("x-forwarded-for", client),
        ("x-forwarded-host", DOMAIN),
        ("x-forwarded-port", "18443"),
        ("x-forwarded-proto", "https"),
        ("x-real-ip", client),
    ]


async def only_safe_requests_repeat(bed: Bed, app: str) -> None:
    """The connection has been used before, so HAProxy by itself would close it silently."""
    bed.apps[app].seen.clear()
    answer = await bed.ask("web1", "/crash", "POST", data=b"order")
    assert (answer.status, "Retry-After" in answer.headers) == (502, False)
    assert [each.seen for each in bed.apps.values() if each.seen] == [[("POST", "/crash")]]


async def plain(bed: Bed, path: str, method: str = "GET") -> tuple[int, str]:
    url = f"http://{bed.entries['web1'].address}:{bed.entries.site.http_port}{path}"
    options = {"headers": {"Host": f"{DOMAIN}:18080"}, "allow_redirects": False}
    async with bed.session.request(method, url, **options) as reply:  # type: ignore[arg-type]
        return reply.status, reply.headers.get("Location") or await reply.text()


def served(bed: Bed) -> str:
    pem = ssl.get_server_certificate((bed.entries["web1"].address, bed.entries.site.https_port))
    return hashlib.sha256(ssl.PEM_cert_to_DER_cert(pem)).hexdigest()


async def test_requests_reach_the_own_application_or_else_the_other(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 2, {"page": PAGE}, health_path=ODD_PATH) as bed:
        await bed.until_up("web1", "web1", "web2")
        await headers_hold(bed, "web1")
        await only_safe_requests_repeat(bed, "web1")
        bed.apps["web1"].seen.clear()
        assert await plain(bed, "/a?b=c") == (301, f"https://{DOMAIN}:18443/a?b=c")
        assert (await plain(bed, "/", "POST"))[0] == 308

        report = await bed.order("web1", WEB1_DRAINED)
        assert report.obeys == 1
        assert [(e.is_up, e.is_drained) for e in report.apps] == [(True, True), (True, False)]
        await headers_hold(bed, "web2")
        await only_safe_requests_repeat(bed, "web2")
        assert (await bed.ask("web1", headers={"User-Agent": "Flightmode-probe"})).app == "web2"

        apps, stranger = bed.entries.apps, CertificateAuthority.create("stranger")
        visitors = [each.issue_client("entry.web1") for each in (apps, stranger)]
        visitors += [apps.issue_client("shop"), apps.issue_client("entry.web3")]
        statuses = [await status_at_peer_port(bed, each, tmp_path) for each in (*visitors, None)]
        assert statuses == [200, None, 403, 403, None]

        assert (await bed.order("web1", EntryRequests(maintenance=MaintenanceMode()))).in_maintenance
        answer = await bed.ask("web1")
        assert (answer.status, answer.body) == (503, PAGE)
        assert (answer.headers["Retry-After"], answer.headers["Cache-Control"]) == (
            "30",
            "no-store",
        )

        await bed.order("web1", EntryRequests((MachineDrain("web1", app_only=True), MachineDrain("web2"))))
        answer = await bed.ask("web1")
        assert (answer.status, answer.body) == (503, PAGE)
        report = await until(bed.controllers["web1"].reconcile_once, holds=lambda each: each.requests >= 6)
        assert (report.requests, report.failed, report.problem) == (6, 3, "")


@pytest.mark.slow
async def test_a_new_certificate_loses_no_request_and_all_survives_a_reboot(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1, has_own_certificate=False) as bed:
        entry, bed.trust = bed.entries["web1"], False
        waiting = asyncio.create_task(bed.ask("web1", "/wait", "POST"))
        await until(lambda: bed.apps["web1"].seen)
        assert (await bed.controllers["web1"].reconcile_once()).fingerprint == ""

        wishes = EntryRequests(WEB1_DRAINED.drains, MaintenanceMode())
        pem = bed.entries.certificate().decode()
        report = await bed.order("web1", wishes, pem=pem, thumbprint="thumb-print")
        assert (report.fingerprint, report.problem) == (served(bed), "")
        assert (report.under_way, report.apps[0].under_way) == (1, 1)
        bed.apps["web1"].release.set()
        assert (await waiting).app == "web1"

        cut = await bed.order("web1", wishes, pem=pem[:-40])
        assert (cut.fingerprint, cut.obeys) == (report.fingerprint, 2)
        assert cut.problem.startswith("the new certificate can't be used")

        entry.stop()
        stopped = await bed.controllers["web1"].reconcile_once()
        assert (stopped.is_running, stopped.obeys) == (False, -1)
        (entry.directory / "tls" / "apps.crt").write_text("not a certificate")
        (problem,) = await prepare_haproxy_config(entry.directory, HAPROXY)
        assert problem.startswith("the new settings can't be used: HAProxy refuses it")
        await asyncio.to_thread(entry.start_haproxy)
        assert served(bed) == report.fingerprint
        assert [(await bed.ask("web1", each)).status for each in ("/", "/health")] == [
            503,
            503,
        ]
        assert await plain(bed, "/.well-known/acme-challenge/a-_1") == (200, "a-_1.thumb-print")
        assert (await plain(bed, "/.well-known/acme-challenge/a.b"))[0] == 301
        again = await controller_of(entry).reconcile_once()
        assert (again.obeys, again.in_maintenance, again.apps[0].is_drained) == (2, True, True)
        with pytest.raises(HaproxyRefuses, match="HAProxy refuses it"):
            await wait_for_haproxy_config(entry.directory, within_s=0)

        await bed.order("web1", EntryRequests(maintenance=MaintenanceMode()))
        assert [(await bed.ask("web1", each)).status for each in ("/", "/health")] == [
            503,
            200,
        ]


@pytest.mark.slow
async def test_a_dead_application_costs_no_request(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 2) as bed:
        await bed.until_up("web1", "web1", "web2")
        assert (await bed.ask("web1", "/crash")).app == "web1"
        assert bed.apps["web1"].seen == [("GET", "/crash")] * 2
        await bed.apps["web1"].stop()
        assert (await bed.ask("web1", "/order", "POST", data=b"1")).app == "web2"
        assert bed.apps["web2"].seen == [("POST", "/order")]

        options = {"ssl": bed.trust, "server_hostname": DOMAIN, "headers": {"Host": DOMAIN}}
        async with bed.session.ws_connect(bed.url("web1", "/socket"), **options) as tunnel:  # type: ignore[call-overload]
            report = await bed.order("web1", EntryRequests((MachineDrain("web1"),)))
            await tunnel.send_str("after a reload")
            assert await tunnel.receive_str() == "web2: after a reload"
            assert [each.under_way for each in report.apps] == [0, 1]
        assert (await bed.ask("web1")).headers["Connection"] == "close"

        bed.apps["web2"].is_healthy = False
        await bed.until_up("web1")
        answer = await bed.ask("web1")
        assert (answer.status, answer.headers["Retry-After"]) == (503, "30")
        assert b"Back soon" in answer.body


@pytest.mark.slow
async def test_a_post_passes_over_a_machine_that_has_gone_silent(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 3) as bed:
        await bed.until_up("web1", "web1", "web2", "web3")
        await bed.order("web1", WEB1_DRAINED)
        assert (await bed.ask("web1")).app == "web2"
        bed.entries["web2"].stop()
        place = bed.entries["web2"].address, bed.entries.site.peer_port
        # The kernel drops connection requests to a listener whose queue is full.
        with socket.create_server(place, backlog=0), socket.create_connection(place):
            assert (await bed.ask("web1", "/order", "POST", data=b"1")).app == "web3"
        assert bed.apps["web3"].seen == [("POST", "/order")]


@pytest.mark.slow
async def test_customers_wait_with_an_application_whose_workers_all_wait(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1) as bed:
        await bed.until_up("web1", "web1")
        bed.apps["web1"].is_busy = True
        await bed.until_up("web1")
        assert (await bed.ask("web1")).app == "web1"


@pytest.mark.slow
async def test_shipped_files_are_loaded_or_refused_with_a_reason(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1) as bed:
        entry, step = bed.entries["web1"], bed.controllers["web1"].reconcile_once
        await wait_for_haproxy_config(entry.directory)
        bed.ship("web1", trusted_proxies=("2001:db8::/32", "127.0.0.0/8"))
        with pytest.raises(HaproxyRefuses, match="the controller has not loaded them"):
            await wait_for_haproxy_config(entry.directory, within_s=0)
        before = (await step()).fingerprint
        await wait_for_haproxy_config(entry.directory)
        await bed.ask("web1")
        await headers_hold(bed, "web1", "192.0.2.2")

        windows = b"\xef\xbb\xbf" + bed.entries.certificate().replace(b"\n", b"\r\n")
        (entry.directory / CERTIFICATE).write_bytes(windows)
        assert before != (await step()).fingerprint == served(bed)
        assert len(list((tmp_path / "web1" / "state").glob("site-*"))) == 1

        bed.ship("web1", peer_port=entry.settings.site.port)
        assert "another program listens on port 18000" in (await step()).problem
        (entry.directory / SETTINGS).write_text("{")
        report = await bed.order("web1", WEB1_DRAINED)
        assert report.apps[0].is_drained
        assert "settings.json can't be read" in report.problem
        ended = await process.run_program(entry.command("--check"), os.environ)
        assert (ended.status, ended.complaint[:7]) == (78, "FM728: ")

        bed.ship("web1", peer_port=18445)
        entry.stop()
        with pytest.raises(HaproxySilent, match="not running"):
            await wait_for_haproxy_config(entry.directory, within_s=0)
