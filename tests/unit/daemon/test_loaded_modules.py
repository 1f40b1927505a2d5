"""What the agent and its API load at their start."""

import json
import subprocess
import sys

import pytest

from tests.unit.daemon.test_steward import TEXT

AGENT = """
import json, sys
from flightmode.cli.verbs import VERBS
VERBS["agent"].load_command()
from flightmode.config import parse_config
from flightmode.daemon.agent import fork_api
assert fork_api(parse_config(sys.stdin.read()), sys.argv[1]) is not None
print(json.dumps(list(sys.modules)))
"""
API = """
import json, sys
from flightmode.api.endpoint import RecordBody
from flightmode.daemon import api
def anonymous_mb():
    with open("/proc/self/status") as file:
        return next(int(line.split()[1]) for line in file if line.startswith("RssAnon")) / 1000
before_mb = anonymous_mb()
api.load_all_hooks(api.ApiHooks)
built = [body.__pydantic_complete__ for each in RecordBody.__subclasses__() for body in each.__subclasses__()]
print(json.dumps({"modules": list(sys.modules), "built": built, "parts_mb": anonymous_mb() - before_mb}))
"""
MOST_PARTS_MB = 6


@pytest.mark.parametrize(("node", "has_database"), [("ams", True), ("wit", False)])
def test_only_a_database_node_s_agent_loads_psycopg_and_does_so_at_its_start(node: str, has_database: bool) -> None:
    ran = subprocess.run([sys.executable, "-c", AGENT, node], input=TEXT, stdout=subprocess.PIPE, text=True, check=True)
    loaded = set(json.loads(ran.stdout))
    for module in ("psycopg.conninfo", "flightmode.postgres.server", "flightmode.agent.complete_standby"):
        assert (module in loaded) == has_database, module
    assert not loaded & {"rich", "starlette", "uvicorn"}


def test_the_api_loads_no_psycopg_and_little_for_the_parts() -> None:
    found = json.loads(subprocess.run([sys.executable, "-c", API], stdout=subprocess.PIPE, check=True).stdout)
    assert not {"psycopg", "jinja2"} & set(found["modules"])
    assert set(found["built"]) == {False}
    assert found["parts_mb"] < MOST_PARTS_MB
