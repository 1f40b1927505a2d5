"""Tests that new settings never make a healthy application count as down."""

import subprocess
import threading
from collections.abc import Iterator
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from flightmode.model.web.entry import EntrySite
from flightmode.model.web.entry_controller_settings import SETTINGS, EntrySettings
from flightmode.parts.entry.provision.desired_state import build_validation_command
from flightmode.store import codec
from tests.unit.parts.entry.provision.facts_setup import want


class Application(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        is_allowed = self.headers["Host"] == "shop.example"
        self.send_response(400 if not is_allowed else 200 if "health" in self.path else 404)
        self.end_headers()

    def log_message(self, *_: object) -> None: ...


@pytest.fixture(scope="module")
def site() -> Iterator[EntrySite]:
    with HTTPServer(("127.0.0.1", 0), Application) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield EntrySite(("shop.example",), (), port=server.server_port)
        server.shutdown()


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("old", "new", "why"),
    [
        ({}, {"health_path": "/helth"}, "HTTP 404, and not 200"),
        ({}, {"domains": ("new.example", "shop.example")}, "Host new.example gives HTTP 400"),
        ({}, {"health_path": "/healthz"}, ""),
        ({}, {"health_path": "/", "has_health_page": False}, ""),
        ({}, {"domains": ("new.example",), "has_health_page": False}, "gives HTTP 400"),
        ({"health_path": "/up"}, {"health_path": "/helth"}, ""),
        (None, {"health_path": "/helth"}, ""),
    ],
)
def test_only_a_change_that_breaks_the_health_check_is_refused(
    tmp_path: Path, site: EntrySite, old: dict[str, Any] | None, new: dict[str, Any], why: str
) -> None:
    def settings(changes: dict[str, Any]) -> bytes:
        return codec.dump(EntrySettings("ams", replace(site, **changes), ()))

    if old is not None:
        (tmp_path / SETTINGS).write_bytes(settings(old))
    command = ["sh", "-c", build_validation_command(str(tmp_path / SETTINGS))]
    ran = subprocess.run(command, input=settings(new), capture_output=True, check=False)
    assert ran.returncode == bool(why), ran.stderr
    assert why in ran.stderr.decode()


def test_the_settings_are_judged_before_they_are_written() -> None:
    (file,) = (each for each in want("web").files if each.path.endswith(SETTINGS))
    assert file.judge == build_validation_command(file.path)
