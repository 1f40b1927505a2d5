"""The Django settings of the manual, with real Django, while a real Redis fails in each way."""

import os
import signal
import subprocess
import sys

import pytest

from bench.web import web_site
from flightmode.model.app.cache import NODE
from tests.integration.cache_server import run_cache_server
from tests.integration.server_dirs import room

pytestmark = pytest.mark.integration

# Answers each line with the status of a request for that path, and how often the view has run.
SITE = """
import itertools, sys
import django
from django.conf import settings
from django.http import HttpResponse
from django.test import Client
from django.urls import path
from django.views.decorators.cache import cache_page

settings.configure(CACHES=CACHES, ROOT_URLCONF="__main__", ALLOWED_HOSTS=["*"], SECRET_KEY="x")
django.setup()
runs = itertools.count(1)
urlpatterns = [path("<name>", cache_page(600)(lambda request, name: HttpResponse(next(runs))))]
for line in sys.stdin:
    response = Client(raise_request_exception=False).get(line.strip())
    print(response.status_code, response.content[:9].decode().strip(), flush=True)
"""


def read_settings(page: str) -> str:
    return web_site.blocks("python", web_site.PAGE.with_name(page))[0]


def test_both_pages_show_the_same_settings() -> None:
    assert read_settings("cache.md").removeprefix("import os\n") in read_settings("django.md")


@pytest.mark.slow
@pytest.mark.parametrize("hangs", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_cached_view_answers_whatever_happens_to_the_cache(hangs: bool) -> None:
    with (
        room("fm-cache-") as home,
        run_cache_server(home) as server,
        server.connect(account=NODE) as admin,
        subprocess.Popen(
            [sys.executable, "-c", read_settings("cache.md") + SITE],
            env={**os.environ, "CACHE_URL": server.build_url()},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as site,
    ):

        def get(path: str) -> str:
            assert site.stdout is not None
            print(path, file=site.stdin, flush=True)
            return site.stdout.readline().strip()

        assert [get("/a"), get("/a")] == ["200 1", "200 1"]
        admin.config_set("maxmemory", "1")
        assert get("/full") == "200 2"
        admin.config_set("maxmemory", "0")
        # It follows its own port, and so never gets a primary.
        admin.replicaof("127.0.0.1", str(server.local.cache.server_port))
        assert get("/replica") == "200 3"
        server.process.send_signal(signal.SIGSTOP if hangs else signal.SIGKILL)
        assert get("/away") == "200 4"
