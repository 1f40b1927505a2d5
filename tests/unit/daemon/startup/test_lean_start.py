"""The services free at their start what they never read."""

import subprocess
import sys

import certifi
import pytest

pytestmark = pytest.mark.slow

START = """
import os, runpy, sys
import flightmode.signals

def inspect_and_exit(*_):
    from flightmode.process.systemd_watchdog import is_systemd_service
    connector = sys.modules.get("aiohttp.connector")
    has_authorities = bool(connector and connector._SSL_CONTEXT_VERIFIED.get_ca_certs())
    print(bool(is_systemd_service.__annotations__), has_authorities, os.environ["SSL_CERT_FILE"], flush=True)
    os._exit(0)

os.environ["SSL_CERT_FILE"] = sys.argv[2]
if sys.argv[1] in ("api", "entry", "jobs"):
    flightmode.signals.reset_signals = inspect_and_exit
    runpy.run_module(f"flightmode.daemon.{sys.argv[1]}", run_name="__main__")
else:
    from flightmode.cli.main import run
    from flightmode.operations.local import cluster_dir
    cluster_dir.load_cluster_dir = inspect_and_exit
    run(sys.argv[1:2])
"""

KEPT = """
import inspect, typer
from flightmode.daemon.startup.drop_annotations import drop_function_annotations
from flightmode.model.wal.lsn import Lsn

drop_function_annotations()
from flightmode.cli.commands.daemons import agent
from flightmode.model.cluster.decision import Decision
from flightmode.store.codec import dump

assert not dump.__annotations__ and not Lsn.parse.__annotations__
assert list(inspect.signature(dump).parameters) == ["value"]
assert "actions" in Decision.__annotations__
assert "stand_in" in agent.__annotations__ and typer.run.__annotations__
"""


@pytest.mark.parametrize("service", ["agent", "api", "entry", "jobs", "proxy", "steward"])
def test_a_service_drops_annotations_and_only_the_steward_loads_public_authorities(service: str) -> None:
    bundle = certifi.where()
    printed = subprocess.check_output([sys.executable, "-c", START, service, bundle], text=True, timeout=60)
    assert printed.split() == ["False", str(service == "steward"), bundle]


def test_classes_and_verbs_keep_their_annotations() -> None:
    subprocess.run([sys.executable, "-c", KEPT], check=True, timeout=60)
