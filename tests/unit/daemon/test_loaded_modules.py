"""What the agent, its API and the proxy load at their start."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from flightmode.pki import CertificateAuthority
from tests.unit.daemon.steward_setup import TEXT

AGENT = """
import json, sys
from flightmode.cli.verbs import VERBS
VERBS["agent"].load_command()
from flightmode.config import parse_config
from flightmode.daemon.agent import fork_api
api = fork_api(parse_config(sys.stdin.read()), sys.argv[1])
with open(f"/proc/{api.pid}/maps") as file:
    assert "psycopg" not in file.read(), "the API has the agent's driver"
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
PUBLIC_AUTHORITIES = """
import atexit, os, sys
def report():
    if connector := sys.modules.get("aiohttp.connector"):
        print(connector._SSL_CONTEXT_VERIFIED.cert_store_stats()["x509_ca"], os.environ["SSL_CERT_FILE"])
atexit.register(report)
"""
"""As `sitecustomize`, it prints at the exit how many CAs aiohttp has loaded, and where a child would look for them."""
MOST_PARTS_MB = 6


@pytest.mark.parametrize(("node", "has_database"), [("ams", True), ("wit", False)])
def test_only_a_database_node_s_agent_loads_psycopg_and_does_so_at_its_start(node: str, has_database: bool) -> None:
    ran = subprocess.run([sys.executable, "-c", AGENT, node], input=TEXT, stdout=subprocess.PIPE, text=True, check=True)
    loaded = set(json.loads(ran.stdout))
    for module in ("psycopg.conninfo", "flightmode.postgres.server", "flightmode.agent.other_copies"):
        assert (module in loaded) == has_database, module
    assert not loaded & {"rich", "starlette", "uvicorn"}


def test_the_api_loads_no_psycopg_and_little_for_the_parts() -> None:
    found = json.loads(subprocess.run([sys.executable, "-c", API], stdout=subprocess.PIPE, check=True).stdout)
    assert not {"psycopg", "jinja2", "cryptography", "psutil", "flightmode.config.section"} & set(found["modules"])
    assert not {"click", "multiprocessing"} & set(found["modules"])
    assert set(found["built"]) == {False}
    assert found["parts_mb"] < MOST_PARTS_MB


@pytest.mark.slow
@pytest.mark.parametrize("command", ["agent --node ams", "agent --node wit", "proxy"])
def test_it_loads_no_public_authorities_and_refuses_a_foreign_certificate(command: str, tmp_path: Path) -> None:
    CertificateAuthority.create("other").issue_node("ams", ["127.0.0.1"]).save(tmp_path / "tls", "node")
    (authorities := tmp_path / "tls/ca.crt").write_bytes(CertificateAuthority.create("shop").pem)
    (toml := tmp_path / "flightmode.toml").write_text(TEXT.replace("10.0.0.", "127.0.0."))
    (tmp_path / "sitecustomize.py").write_text(PUBLIC_AUTHORITIES)
    argv = [sys.executable, "-m", "flightmode.cli.main", *command.split(), "--config", str(toml)]
    path = os.pathsep.join(filter(None, (str(tmp_path), os.environ.get("PYTHONPATH"))))
    env = os.environ | {"SSL_CERT_FILE": str(authorities), "FLIGHTMODE_WRAP": "0", "PYTHONPATH": path}
    ran = subprocess.run(argv, env=env, capture_output=True, text=True, timeout=100, check=False)
    assert ran.returncode != 0
    assert "is not signed by" in ran.stderr
    assert ran.stdout == ("" if "wit" in command else f"0 {authorities}\n")
