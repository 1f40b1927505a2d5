"""Static files, uploads and repeats, with real HAProxy and nginx."""

import asyncio
import hashlib
import json
import os
import signal
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import aiohttp
import pytest
from yarl import URL

from chaos.entries import DOMAIN
from flightmode.model.web.entry import EntryRequests, MachineDrain
from flightmode.model.web.nginx_paths import SERVED, STATIC
from flightmode.parts.entry.haproxy.nginx_watch import SILENT_S
from flightmode.parts.entry.haproxy.rules import stats
from tests.integration.entry_bed import Bed, bed_of, controller_of
from tests.integration.http2_client import post_by_http2
from tests.wait import until

HASHED = "/static/app.0123456789ab.css"
BODY = bytes(range(256)) * 4000


async def split_body() -> AsyncIterator[bytes]:
    yield BODY[:10]
    yield BODY[10:]


def take_requests(bed: Bed) -> list[tuple[str, str]]:
    seen = [(name, method) for name, app in bed.apps.items() for method, _ in app.seen]
    for app in bed.apps.values():
        app.seen.clear()
    return seen


async def check_files(bed: Bed, machine: str) -> None:
    answer = await bed.ask("web1", "/static/a.mjs")
    assert (answer.body.decode(), answer.headers["Cache-Control"]) == (machine, "no-cache")
    assert answer.headers["Content-Type"] == "text/javascript; charset=utf-8"
    assert answer.headers["Access-Control-Allow-Origin"] == "*"
    again = await bed.ask("web1", "/static/a.mjs", headers={"If-None-Match": answer.headers["ETag"]})
    assert again.status == 304
    part = await bed.ask("web1", HASHED, headers={"Range": "bytes=1-2"})
    assert (part.status, part.body) == (206, b"eb")
    assert "immutable" in part.headers["Cache-Control"]
    assert take_requests(bed) == []

    usual = await bed.ask("web1", "/other")
    assert usual.app == machine
    for path in ("/static/", "/static/no//such%2Ffile?a=%20"):
        url = URL(bed.url("web1", path), encoded=True)
        async with bed.session.get(url, ssl=False, headers={"Host": DOMAIN}) as reply:
            said = await reply.json()
        assert (said["app"], said["path"]) == (machine, path)
        assert sorted(map(tuple, said["headers"])) == usual.sent
    # A file must not answer a health check in the application's place.
    assert (await bed.ask("web1", "/static/health")).body == b""
    assert (await bed.ask("web1", "/static/a.mjs", "POST")).app == machine
    take_requests(bed)


async def check_bodies(bed: Bed, machine: str) -> None:
    for method in ("POST", "PUT"):
        answer = await bed.ask("web1", "/upload", method, data=split_body())
        assert json.loads(answer.body)["body"] == hashlib.sha256(BODY).hexdigest()
        assert ("x-forwarded-for", "127.0.0.1") in answer.sent
    assert take_requests(bed) == [(machine, "POST"), (machine, "PUT")]
    said = json.loads(await post_by_http2(bed, "/upload", b"order"))
    assert said["body"] == hashlib.sha256(b"order").hexdigest()
    assert take_requests(bed) == [(machine, "POST")]


async def check_repeats(bed: Bed, machine: str) -> None:
    for path in ("/fatal", "/static/fatal"):
        answer = await bed.ask("web1", path)
        assert (answer.status, take_requests(bed)) == (502, [(machine, "GET")] * 2)
        assert not [name for name in answer.headers if "flightmode" in name.lower()]
    answer = await bed.ask("web1", "/fatal", "POST", data=split_body())
    assert (answer.status, take_requests(bed)) == (502, [(machine, "POST")])
    answer = await bed.ask("web1", "/fatal", "POST", data=BODY)
    assert (answer.status, take_requests(bed)) == (502, [(machine, "POST")])
    assert (await bed.ask("web1", "/gateway", "POST", data=split_body())).status == 502
    take_requests(bed)
    answer = await bed.ask("web1", "/gateway")
    assert (answer.status, take_requests(bed)) == (502, [(machine, "GET")])


@pytest.mark.slow
async def test_files_bodies_and_repeats_follow_the_chosen_application(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 2, static=("/static/",), health_path="/static/health") as bed:
        for entry in bed.entries:
            for url in (HASHED, "/static/a.mjs", "/static/health", "/other"):
                path = entry.app_root / STATIC / SERVED / url.lstrip("/")
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(entry.name)
        await bed.until_up("web1", "web1", "web2")
        # A request from another entry must stay on web2, wherever web2 sends its own customers.
        await bed.order("web2", EntryRequests((MachineDrain("web2", app_only=True),)))
        for machine in ("web1", "web2"):
            await check_files(bed, machine)
            await check_bodies(bed, machine)
            await check_repeats(bed, machine)
            await bed.order("web1", EntryRequests((MachineDrain("web1", app_only=True),)))
        step = bed.controllers["web1"].reconcile_once
        await until(step, "each 502 is counted once", holds=lambda report: report.failed == 12)


@pytest.mark.slow
async def test_files_are_compressed_unless_their_format_is(tmp_path: Path) -> None:
    plain = ("wasm", "js", "mjs", "css", "html", "json", "map", "xml", "svg", "ico", "ttf", "otf", "csv", "glb", "md")
    packed = ("png", "woff2", "zip", "mp4", "unknown")
    async with bed_of(tmp_path, 1, static=("/static/",)) as bed:
        directory = bed.entries["web1"].app_root / STATIC / SERVED / "static"
        directory.mkdir(parents=True)
        for extension in (*plain, *packed):
            (directory / f"file.{extension}").write_bytes(BODY[:5000])
            answer = await bed.ask("web1", f"/static/file.{extension}")
            assert answer.body == BODY[:5000]
            assert answer.headers.get("Content-Encoding") == ("gzip" if extension in plain else None), extension
        # Browsers compile it during the download only with exactly this type.
        assert (await bed.ask("web1", "/static/file.wasm")).headers["Content-Type"] == "application/wasm"


@pytest.mark.slow_but_first
@pytest.mark.parametrize("has_scheduler", [False, True])
async def test_an_upload_over_http2_is_invited_and_ends_before_its_answer(tmp_path: Path, has_scheduler: bool) -> None:
    body = BODY[:500_000]
    async with bed_of(tmp_path, 1, has_scheduler=has_scheduler) as bed, asyncio.timeout(10):
        for length in ({}, {"content-length": str(len(body))}):
            answer = await post_by_http2(bed, "/upload", body, length | {"expect": "100-continue"})
            assert json.loads(answer)["body"] == hashlib.sha256(body).hexdigest()
            for size in (10, 600_000):
                assert await post_by_http2(bed, f"/unread?bytes={size}", body, length) == bytes(size)


@pytest.mark.slow
async def test_a_large_upload_needs_neither_the_disk_nor_nginx(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def is_collected() -> bool:
        answer = await bed.ask("web1", "/upload", "POST", data=BODY)
        assert json.loads(answer.body)["body"] == hashlib.sha256(BODY).hexdigest()
        assert take_requests(bed) == [("web1", "POST")]
        # nginx drops this header of the application's.
        return "X-Accel-Buffering" not in answer.headers

    async with bed_of(tmp_path, 1) as bed:
        for spare_bytes in (1, 2**62, 1):
            monkeypatch.setattr(stats, "SPARE_BYTES", spare_bytes)
            await bed.controllers["web1"].reconcile_once()
            assert await is_collected() == (spare_bytes == 1)
        bed.entries["web1"].stop_nginx()
        assert not await is_collected()


async def test_uploads_end_before_they_fill_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def never_end() -> AsyncIterator[bytes]:
        yield BODY
        await asyncio.Event().wait()

    monkeypatch.setattr(stats, "SPARE_BYTES", 1)
    async with bed_of(tmp_path, 1) as bed:
        upload = asyncio.create_task(bed.ask("web1", "/upload", "POST", data=never_end()))
        step = bed.controllers["web1"].reconcile_once
        await until(step, "the upload is under way", holds=lambda each: each.under_way == 1)
        assert (await step()).under_way == 1
        monkeypatch.setattr(stats, "SPARE_BYTES", 2**62)
        await until(step, "the upload has ended", holds=lambda each: each.under_way == 0)
        with suppress(aiohttp.ClientError):
            assert (await upload).status >= 500
        assert bed.apps["web1"].seen == []


@pytest.mark.slow
async def test_a_dead_or_hung_nginx_is_reported_but_not_its_restart(tmp_path: Path) -> None:
    now_s = 0.0

    async def find_problem(after_s: float) -> str:
        nonlocal now_s
        now_s += after_s
        return (await controller.reconcile_once()).problem

    async with bed_of(tmp_path, 1) as bed:
        entry = bed.entries["web1"]
        controller = controller_of(entry, lambda: now_s)
        entry.stop_nginx()
        assert [await find_problem(each) for each in (3600, 10)] == ["", ""]
        assert "flightmode-nginx.service does not answer" in await find_problem(SILENT_S)

        await asyncio.to_thread(entry.start_nginx)
        await until(controller.reconcile_once, "nginx answers", holds=lambda report: not report.problem)
        assert entry.nginx is not None
        os.killpg(entry.nginx.pid, signal.SIGSTOP)
        assert await find_problem(3600) == ""
        assert "chunked uploads" in await find_problem(SILENT_S)
        assert bed.apps["web1"].seen == []
