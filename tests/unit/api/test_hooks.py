"""A cluster without optional parts has every route, and loads little of those parts."""

import json
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.api.routes.alerts import AlertSources
from flightmode.api.routes.context import ApiContext
from flightmode.api.server.auth import AccessControl
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.config import parse_config
from flightmode.health.facts import ExpectedReporters
from flightmode.parts.app.hooks.api import HOOKS as APP
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import NAMES, Face
from tests.unit.api.apps import ENDPOINTS, make_app
from tests.unit.asgi import call
from tests.unit.views import view

TOML = """
[cluster]
name = "main"
[nodes.ams]
host = "10.0.0.1"
[nodes.fra]
host = "10.0.0.2"
[nodes.wit]
host = "10.0.0.3"
kind = "witness"
"""
START = """
import json, pathlib, sys
from flightmode.config import parse_config
from flightmode.daemon import api as d

config, agent = parse_config(sys.argv[1], base=pathlib.Path.cwd()), d.AgentStateMirror()
api = d.ApiContext(agent, d.AlertSources(None, "main"), d.ReportInbox(agent.now_s, d.expected_reporters(config)))
d.start_parts(api, d.ApiNode(config, "ams", (), None, None))
routes = d.list_all_routes(api, d.AccessControl(None, frozenset()), None, d.ProcessRoutes(agent.now_s, ()), None)
print(json.dumps([[each.name for each, _ in routes], sorted(sys.modules)]))
"""


@pytest.mark.slow
def test_an_idle_api_has_every_route_but_loads_neither_unused_parts_nor_the_page(tmp_path: Path) -> None:
    names, loaded = json.loads(subprocess.check_output([sys.executable, "-c", START, TOML], cwd=tmp_path))
    assert names == [each.name for each in ENDPOINTS]
    assert not {"jinja2", "flightmode.parts.dashboard.api.handlers", "apprise"} & set(loaded)
    unused = tuple(f"flightmode.parts.{part}." for part in ("entry", "app", "jobs", "cache"))
    found = {each.removeprefix("flightmode.parts.") for each in loaded if each.startswith(unused)}
    assert {each for each in found if ".hooks" not in each} == {
        "app.deploy",
        "app.deploy.api",
        "app.deploy.api.endpoints",
        "app.machines",
        "app.machines.runner",
        "app.machines.runner.paths",
        "app.machines.runner.routes",
        "entry.api",
        "entry.api.endpoint_definitions",
        "jobs.api",
        "jobs.api.routes",
    }


@pytest.mark.parametrize(
    ("body", "status", "words"), [({"machine": "web1"}, 404, "has no [entry]"), ({}, 400, "machine")]
)
async def test_a_node_without_an_entry_checks_the_body_and_then_refuses(body: object, status: int, words: str) -> None:
    app = make_app(Face(), MemoryStore(MemoryCluster()), "main", AccessControl(None, NAMES))
    reply = await call(app, "POST", "/entry/drain", body, certificate="operator")
    assert reply.status == status
    assert words in reply.json["error"]["message"]


def test_the_status_has_the_section_of_a_part_that_was_started(tmp_path: Path) -> None:
    inbox = ReportInbox(lambda: 0.0, ExpectedReporters(app_machines=("web",)))
    api = ApiContext(Face(), AlertSources(MemoryStore(MemoryCluster()), "main"), inbox)
    assert api.build_status(view()).app is None
    node = Mock(config=parse_config(TOML, base=tmp_path))
    node.name = "ams"
    api.parts.append(APP.start(api, node))
    assert [each.name for each in api.build_status(view()).app or ()] == ["web"]
