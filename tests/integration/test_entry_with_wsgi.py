"""The entry in front of Django under real WSGI servers.  A plain nginx is the judge."""

import asyncio
import hashlib
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import pytest

from chaos.entries import DOMAIN
from flightmode import process
from flightmode.model.web.entry import EntryRequests, MachineDrain
from flightmode.model.web.nginx_paths import PROGRAM
from tests.integration.entry_bed import Bed, bed_of
from tests.integration.wsgi_servers import is_listening, run_server
from tests.wait import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

PROJECT = """
import hashlib, os, time
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse, StreamingHttpResponse
from django.urls import re_path

def note(line):
    with open("log", "a") as log:
        print(line, file=log)

def wait_for_go():
    yield "first"
    while not os.path.exists("go"):
        time.sleep(0.02)
    yield "last"

def view(request):
    if request.path == "/fatal":
        note("dead")
        os.kill(os.getpid(), 9)
    if request.path == "/stream":
        return StreamingHttpResponse(wait_for_go())
    if request.path == "/unread":
        return HttpResponse("who are you?", status=401)
    if request.path == "/cut":
        note("cut")
    return HttpResponse(f"{request.method} {hashlib.sha256(request.body).hexdigest()}")

urlpatterns = [re_path("", view)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], DATA_UPLOAD_MAX_MEMORY_SIZE=None)
application = get_wsgi_application()
"""
JUDGE = """daemon off; master_process off; pid {room}/judge.pid; error_log stderr; events {{}}
http {{
    access_log off; client_max_body_size 0; client_body_temp_path {room};
    proxy_temp_path {room}; fastcgi_temp_path {room}; uwsgi_temp_path {room}; scgi_temp_path {room};
    server {{ listen {host}:18001; location / {{ proxy_pass http://{host}:18000; }} }}
}}"""
SERVERS = {
    "gunicorn": f"{sys.executable} -m gunicorn site_wsgi --workers 4 --bind",
    "uwsgi": f"uwsgi --plugin python3 --pythonpath {pytest.__path__[0]}/.. --module site_wsgi "
    "--master --processes 4 --http-socket",
}
DRAINED = EntryRequests((MachineDrain("web1", app_only=True),))


@asynccontextmanager
async def start_site(room: Path, server: str) -> AsyncIterator[Bed]:
    (room / "site_wsgi.py").write_text(PROJECT)
    (room / "log").touch()
    async with bed_of(room, 2) as bed:
        with ExitStack() as stack:
            for entry in bed.entries:
                await bed.apps[entry.name].stop()
                words = [*SERVERS[server].split(), f"{entry.address}:18000"]
                stack.enter_context(run_server(words, room))
            await until(lambda: all(is_listening(each, 18000) for each in bed.entries))
            for entry in bed.entries:
                await until(
                    lambda name=entry.name: bed.ask(name, "/health"),
                    holds=lambda answer: answer.status == 200,
                )
            await bed.until_up("web1", "web1", "web2")
            yield bed


async def upload(url: str, method: str, body: Path, version: str) -> str:
    """curl sends its standard input without a length, also over HTTP/2."""
    command = f"cat {body} | curl -ksS --noproxy '*' {version} -X {method} -T - {url}"
    ended = await process.run_program(["sh", "-c", command], os.environ)
    return ended.output


@pytest.mark.parametrize("server", SERVERS)
async def test_a_body_without_a_length_arrives_as_behind_nginx(tmp_path: Path, server: str) -> None:
    async with start_site(tmp_path, server) as bed:
        entry, body, room = bed.entries["web1"], tmp_path / "body", tmp_path / "judge"
        room.mkdir()
        (room / "conf").write_text(JUDGE.format(room=room, host=entry.address))
        with run_server([PROGRAM, "-c", str(room / "conf")], room):
            await until(lambda: is_listening(entry, 18001))
            for wishes in (EntryRequests(), DRAINED):
                await bed.order("web1", wishes)
                for method, size in (("POST", 0), ("POST", 9), ("PATCH", 70_000), ("PUT", 2**25)):
                    body.write_bytes(content := os.urandom(size))
                    judged = await upload(f"{entry.address}:18001/a", method, body, "--http1.1")
                    assert judged == f"{method} {hashlib.sha256(content).hexdigest()}"
                    for version in ("--http1.1", "--http2"):
                        assert await upload(bed.url("web1", "/a"), method, body, version) == judged


async def test_an_answer_arrives_although_gunicorn_resets_the_upload(tmp_path: Path) -> None:
    async with start_site(tmp_path, "gunicorn") as bed:
        for _ in range(30):
            answer = await bed.ask("web1", "/unread", "POST", data=bytes(1_000_000))
            assert (answer.status, answer.body) == (401, b"who are you?")


async def test_no_large_upload_hangs(tmp_path: Path) -> None:
    """Between two frontends of HAProxy 2.6.12, about one in forty did."""
    async with start_site(tmp_path, "uwsgi") as bed:
        (tmp_path / "body").write_bytes(content := os.urandom(2**22))
        for _ in range(150):
            answer = await upload(bed.url("web1", "/a"), "PUT", tmp_path / "body", "--http1.1")
            assert answer == f"PUT {hashlib.sha256(content).hexdigest()}"


async def test_a_cut_body_reaches_no_application_and_a_response_streams(tmp_path: Path) -> None:
    async with start_site(tmp_path, "gunicorn") as bed:
        url, step = bed.url("web1", "/cut"), bed.controllers["web1"].reconcile_once
        for version in ("--http1.1", "--http2"):
            words = ["curl", "-ksS", "--noproxy", "*", version, "-T", "-", url]
            curl = await asyncio.create_subprocess_exec(*words, stdin=subprocess.PIPE)
            assert curl.stdin is not None
            curl.stdin.write(b"x" * 2**20)
            await curl.stdin.drain()
            await until(step, "the upload is under way", holds=lambda each: each.under_way == 1)
            curl.kill()
            await curl.wait()
            await until(step, "the upload has ended", holds=lambda each: each.under_way == 0)
        assert (tmp_path / "log").read_text() == ""

        options = {"headers": {"Host": DOMAIN}, "ssl": False, "chunked": True, "data": b"a"}
        async with bed.session.post(bed.url("web1", "/stream"), **options) as reply:  # type: ignore[arg-type]
            assert await reply.content.readexactly(5) == b"first"
            (tmp_path / "go").touch()
            assert await reply.content.read() == b"last"


async def test_a_request_that_kills_its_worker_kills_two_at_most(tmp_path: Path) -> None:
    async with start_site(tmp_path, "gunicorn") as bed:
        for wishes in (EntryRequests(), DRAINED):
            await bed.order("web1", wishes)
            for method, dead in (("GET", 2), ("POST", 1)):
                (tmp_path / "log").write_text("")
                orders = (bed.ask("web1", "/order", "POST", data=b"1") for _ in range(8))
                fatal, *others = await asyncio.gather(bed.ask("web1", "/fatal", method), *orders)
                assert (fatal.status, {each.status for each in others}) == (502, {200})
                assert (tmp_path / "log").read_text().split() == ["dead"] * dead
