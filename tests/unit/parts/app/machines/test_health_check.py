"""Tests the check of a release against a real web server."""

import io
import json
import os
import re
import threading
from collections.abc import Iterator
from dataclasses import asdict, replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from flightmode.config import parse_config
from flightmode.model.app.worker_lease import ROUND_S, TAKE_OVER_S
from flightmode.parts.app.deploy.steps import switch_release
from flightmode.parts.app.machines import health_check
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.health_check import AppHealthCheck, wait_until_healthy
from flightmode.parts.app.machines.links import SshLink
from flightmode.parts.app.machines.steps import RunScript
from flightmode.parts.app.machines.unit_scripts import check_health
from flightmode.parts.app.release.static import static_store
from flightmode.parts.app.workers.rules.lease import WorkerLeaseHolder
from flightmode.remote.port import RemoteCommandResult
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY, WITHOUT_ENTRY
from tests.wait import NEVER_S

RUNS = {"ActiveState": "active", "SubState": "running", "NRestarts": "0"}


class Shop(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        asked = (self.path, self.headers["Host"], self.headers["X-Forwarded-Proto"])
        self.send_response_only(200 if asked == ("/health", "shop.example", "https") else 400)
        self.end_headers()


@pytest.fixture
def check() -> Iterator[AppHealthCheck]:
    with HTTPServer(("127.0.0.1", 0), Shop) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield AppHealthCheck(server.server_port, "shop.example", "/health", 200, ["web", "mail"], 0, 0)
        server.shutdown()


def test_the_answer_must_come_from_the_unit(check: AppHealthCheck, monkeypatch: pytest.MonkeyPatch) -> None:
    state = RUNS | {"MainPID": str(os.getpid())}
    monkeypatch.setattr(health_check, "_read_unit_state", lambda _: dict(state))
    assert wait_until_healthy(check) == ("", "")
    assert wait_until_healthy(replace(check, host="other"))[0].endswith("answers 400, not 200")
    state["MainPID"] = "none"
    assert "another program than web listens" in wait_until_healthy(check)[0]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("status", "has_started"), [(200, True), (500, True), (503, True), (502, False)])
def test_a_health_page_that_needs_the_workers_does_not_keep_them_from_a_first_start(
    check: AppHealthCheck, monkeypatch: pytest.MonkeyPatch, status: int, has_started: bool
) -> None:
    monkeypatch.setattr(health_check, "_read_unit_state", lambda _: RUNS | {"MainPID": str(os.getpid())})
    monkeypatch.setattr(Shop, "do_GET", lambda request: request.send_error(status))
    script = switch_release(parse_config(WITH_ENTRY), "a", is_first_start=True)
    alone, last = (
        replace(AppHealthCheck(**json.loads(sent)), port=check.port, within_s=0, steady_s=0)
        for sent in re.findall(r"""'(\{"port".*?\})'""", script)
    )
    assert (wait_until_healthy(alone) == ("", "")) == has_started
    assert (wait_until_healthy(last) == ("", "")) == (status == 200)


def test_a_worker_that_keeps_exiting_fails_it(check: AppHealthCheck, monkeypatch: pytest.MonkeyPatch) -> None:
    crashes = count()
    web = RUNS | {"MainPID": str(os.getpid())}

    def state_of(unit: str) -> dict[str, str]:
        return web if unit == "web" else web | {"NRestarts": str(next(crashes))}

    monkeypatch.setattr(health_check, "_read_unit_state", state_of)
    monkeypatch.setattr(health_check, "_POLL_S", 0)
    assert wait_until_healthy(replace(check, steady_s=NEVER_S)) == ("mail keeps exiting", "mail")


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("exits_s", "switch_ends_s", "watch_ends_s"),
    [([], 1, 5), ([2], 1, 8), ([4], 1, 9), ([0.5], 5.5, 7.5), ([4, 8], 1, None)],
)
def test_a_later_check_waits_only_for_the_rest_of_the_steady_time(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    exits_s: list[float],
    switch_ends_s: float,
    watch_ends_s: float | None,
) -> None:
    """The page answers after one second, and the later check begins two seconds after the switch."""
    clock = SimpleNamespace(now_s=0.0)
    clock.monotonic = lambda: clock.now_s
    clock.sleep = lambda _: setattr(clock, "now_s", clock.now_s + 0.5)

    def read_state(_: str) -> dict[str, str]:
        exits = str(sum(at_s <= clock.now_s for at_s in exits_s))
        return RUNS | {"MainPID": exits, "NRestarts": exits}

    monkeypatch.setattr(health_check, "time", clock)
    monkeypatch.setattr(health_check, "_read_unit_state", read_state)
    monkeypatch.setattr(health_check, "_find_health_problem", lambda *_: ("starts" * (clock.now_s < 1), ""))
    check = AppHealthCheck(8000, "shop", "/", None, ["mail"], within_s=60, steady_s=5)
    file = str(tmp_path / "steady")
    assert wait_until_healthy(replace(check, defers_wait_to=file)) == ("", "")
    assert clock.now_s == switch_ends_s
    clock.now_s += 2
    problem, _ = wait_until_healthy(replace(check, resumes_wait_from=file))
    assert (None if problem else clock.now_s) == watch_ends_s


def test_a_worker_may_wait_only_for_a_lease_that_another_machine_has(
    check: AppHealthCheck, monkeypatch: pytest.MonkeyPatch
) -> None:
    def judge(status: str) -> str:
        state = RUNS | {"MainPID": str(os.getpid()), "NotifyAccess": "all", "StatusText": status}
        monkeypatch.setattr(health_check, "_read_unit_state", lambda _: state)
        return wait_until_healthy(check)[1]

    assert health_check._LEASE_WITHIN_S > TAKE_OVER_S + 3 * ROUND_S
    monkeypatch.setattr(health_check, "_LEASE_WITHIN_S", 0)
    holders = (
        "here",
        WorkerLeaseHolder.ELSEWHERE,
        WorkerLeaseHolder.UNKNOWN,
        WorkerLeaseHolder.NOBODY,
    )
    assert [judge(f"lease: {holder}") for holder in holders] == ["", "", "", "mail"]
    assert judge("") == "mail"


async def test_a_deploy_warns_of_a_worker_that_could_not_run(
    check: AppHealthCheck, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def list_warnings(status: str) -> list[object]:
        state = RUNS | {"MainPID": str(os.getpid()), "NotifyAccess": "all", "StatusText": status}
        monkeypatch.setattr(health_check, "_read_unit_state", lambda _: state)
        health_check.main()
        remote = AsyncMock()
        warnings = list[object]()
        remote.run.return_value = RemoteCommandResult(0, capsys.readouterr().out, "")
        config = parse_config(WITH_ENTRY)
        machines = DeployMachines(config, {"a": SshLink(config, remote)}, warnings.append)
        assert await machines.run_checked_step("a", RunScript("")) is None
        return warnings

    monkeypatch.setattr("sys.argv", ["check", json.dumps(asdict(check)), "0"])
    assert await list_warnings("lease: here") == await list_warnings("lease: elsewhere") == []
    assert "mail does not run, and was not checked" in str(await list_warnings("lease: unknown"))


def test_a_switch_watches_the_workers_for_a_while_and_waits_for_the_start() -> None:
    def parse_check(settings: str) -> tuple[list[str], float, float]:
        script = switch_release(parse_config(f"{WITH_ENTRY}start_s = 77\n{settings}"), "a")
        (sent,) = re.findall(r"""'(\{"port".*\})' """, script)
        check = AppHealthCheck(**json.loads(sent))
        return check.units, check.within_s, check.steady_s

    web = "flightmode-app.service"
    mail = "flightmode-worker-mail.service"
    assert parse_check('workers = { mail = "send" }') == ([web, mail], 77, 5)
    assert parse_check("") == ([web], 77, 0)


class Pages(BaseHTTPRequestHandler):
    """/302/500 redirects to /500, which answers 500."""

    def do_GET(self) -> None:
        first, slash, rest = self.path[1:].partition("/")
        targets = {"circle": f"https://shop.example{self.path}", "away": "https://sso.example/500"}
        if first == "cookie":
            targets["cookie"] = "/200" if self.headers["Cookie"] == "seen=1" else self.path
        self.send_response_only(302 if first in targets else int(first))
        self.send_header("Location", targets.get(first, slash + rest))
        self.send_header("Set-Cookie", "seen=1; Secure")
        self.end_headers()


def test_an_ordinary_page_passes_unless_customers_would_get_an_error() -> None:
    passing = ("/200", "/401", "/403", "/404", "/302/200", "/away", "/cookie")
    failing = {
        "/500": "answers 500",
        "/503": "answers 503",
        "/302/301/500": "GET /500",
        "/400": "allowed hosts",
        "/circle": "X-Forwarded-Proto",
    }
    with HTTPServer(("127.0.0.1", 0), Pages) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        check = AppHealthCheck(server.server_port, "shop.example", "/", None, [], 0, 0)
        problems = {path: wait_until_healthy(replace(check, path=path))[0] for path in (*passing, *failing)}
        server.shutdown()
    assert [path for path, problem in problems.items() if not problem] == list(passing)
    assert all(why in problems[path] for path, why in failing.items())


def test_check_path_asks_for_no_certain_status() -> None:
    script = switch_release(parse_config(f'{WITH_ENTRY}check_path = "/shop"\n'), "a")
    assert '"path": "/shop", "status": null' in script


PAGE = """<!doctype html><base href="/assets/">
<link rel="stylesheet" href="app.css?v=1"><link rel="icon" href="/gone.ico"><link rel="Stylesheet" href="gone.css">
<link rel="stylesheet" href="/static/my%20site.css?v=2"><link rel="stylesheet" href="/static/gone.css">
<link rel="stylesheet" href="/unlisted.css"><link rel="stylesheet" href="http://[">
<script src="https://cdn.example/gone.js"></script><script src="//shop.example:8443/gone.js"></script>
<script type="module" src="https://shop.example/fallback.js"></script><script src="/untyped.js"></script>
<script src="/moved.js"></script><script type="text/plain" src="/gone.txt"></script>
<!-- <script src="/gone.js"></script> --><script src="/slow.js"></script>"""


SCRIPTS = ("kept.js", "dropped.js", "app.5af66c1b1797.js", "index-BxQ_yzab.js")


class Assets(BaseHTTPRequestHandler):
    may_answer = threading.Event()

    def do_GET(self) -> None:
        if self.path == "/slow.js":
            self.may_answer.wait(NEVER_S)
        redirects = {"/": "/login", "/moved.js": "/static/my%20site.css"}
        bodies = {
            "/login": ("text/html; charset=utf-8", PAGE),
            "/text": ("text/plain", PAGE),
            "/static": ("text/html", "".join(f'<script src="/static/{name}"></script>' for name in SCRIPTS)),
            "/assets/app.css?v=1": ("text/css", "a {}"),
            "/fallback.js": ("text/html", PAGE),
            "/untyped.js": ("text/html", "alert(1)"),
            "/slow.js": ("text/javascript", ""),
        }
        kind, body = bodies.get(self.path, ("text/html", ""))
        self.send_response_only(302 if self.path in redirects else 200 if self.path in bodies else 404)
        self.send_header("Location", redirects.get(self.path, ""))
        self.send_header("Content-Type", kind)
        self.end_headers()
        self.wfile.write(body.encode())


@pytest.mark.slow
def test_the_pages_own_stylesheets_and_scripts_must_be_served(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "static").mkdir()
    (tmp_path / "static/my site.css").touch()
    (tmp_path / "unlisted.css").touch()
    monkeypatch.setattr(health_check, "_ASSETS_S", 1)
    with HTTPServer(("127.0.0.1", 0), Assets) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        check = AppHealthCheck(
            server.server_port, "shop.example", "/", None, [], 0, 0, True, str(tmp_path), ["/static/"]
        )
        monkeypatch.setattr("sys.argv", ["check", json.dumps(asdict(check)), "0"])
        try:
            health_check.main()
            Assets.may_answer.set()
            assert health_check.list_unserved_assets(replace(check, path="/text")) == []
        finally:
            Assets.may_answer.set()
            server.shutdown()
    assert capsys.readouterr().out.splitlines() == [
        "unserved: /assets/gone.css answers 404",
        "unserved: /static/gone.css answers 404",
        "unserved: /unlisted.css answers 404",
        "unserved: /fallback.js answers with an HTML page",
    ]


def test_an_earlier_releases_copy_does_not_hide_a_missing_file(tmp_path: Path) -> None:
    store = tmp_path / "static"
    catalog = []
    for release, names in (("a", SCRIPTS), ("b", SCRIPTS[:1])):
        folder = tmp_path / "releases" / release / "files"
        folder.mkdir(parents=True)
        for name in names:
            (folder / name).write_text(name)
        (store / "objects").mkdir(parents=True, exist_ok=True)
        collected = static_store.collect_release(store, folder.parent, "project", {"/static/": "files"})
        catalog.append({"release": release, "used": len(catalog), "files": collected["files"]})
    (tmp_path / "current").symlink_to("releases/b")
    static_store.install_catalog(store, *static_store.add_objects(store, [io.BytesIO(json.dumps(catalog).encode())]))
    with HTTPServer(("127.0.0.1", 0), Assets) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        tree = str(store / "served")
        check = AppHealthCheck(server.server_port, "shop.example", "/static", None, [], 0, 0, True, tree, ["/static/"])
        try:
            assert health_check.list_unserved_assets(check) == ["/static/dropped.js answers 404"]
        finally:
            server.shutdown()


def test_only_a_switch_behind_an_entry_fetches_the_pages_files() -> None:
    config = parse_config(f'{WITH_ENTRY}static = {{ "/static/" = "files" }}\n')
    wanted = f'"checks_assets": true, "static_tree": "{config.app.instance.root}/static/served"'
    assert f'{wanted}, "static_prefixes": ["/static/"]' in switch_release(config, "a")
    assert wanted not in check_health(config, within_s=0, is_steady=False)
    assert wanted not in switch_release(parse_config(WITHOUT_ENTRY), "a")


def build_traceback(exception: str) -> list[str]:
    return ["Traceback (most recent call last):", '  File "shop.py", line 3, in home', "    load()", exception]


def test_the_log_begins_with_the_cause_and_has_no_access_lines() -> None:
    access = [
        '127.0.0.1 - - [09/Jan/2027:21:00:00 +0000] "GET / HTTP/1.1" 500 265 "-" "Flightmode-probe"',
        'INFO:     127.0.0.1:5000 - "GET /?& HTTP/1.1" 500 Internal Server Error',
        "HTTP GET / 500 [0.01, 127.0.0.1:5000]",
    ]
    failure = ["ERROR in app: Exception on / [GET]", *build_traceback("KeyError: 'STRIPE_KEY'")]
    log = "\n".join(["Booting worker", *failure, *access * 30])
    assert health_check.excerpt_log(log) == ["Cause: KeyError: 'STRIPE_KEY'", *failure]
    assert health_check.excerpt_log("\n".join(["no traceback", *access * 30])) == ["no traceback"]


def test_the_exception_with_which_a_server_stops_is_not_the_cause() -> None:
    cause = "ModuleNotFoundError: No module named 'stripe'"
    halt = build_traceback("gunicorn.errors.HaltServer: <HaltServer 'Worker failed to boot.' 3>")
    excerpt = health_check.excerpt_log("\n".join([*build_traceback(cause), "Worker exiting", *halt * 20]))
    assert excerpt == [f"Cause: {cause}", *build_traceback(cause), "Worker exiting"]
