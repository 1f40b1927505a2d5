"""Short runs of the crash benches: no client is told something false."""

import re
import signal
import subprocess
import sys
from os import environ, pathsep
from pathlib import Path

import pytest

from tests.integration.postgres_server import need

ROOT = Path(__file__).resolve().parents[3]
pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(240)]


def bench(name: str, *arguments: str) -> str:
    argv = [sys.executable, str(next(ROOT.glob(f"bench/*/{name}.py"))), *arguments]
    env = environ | {"PYTHONPATH": pathsep.join([str(ROOT), str(ROOT / "client")])}
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, env=env) as process:
        try:
            printed, _ = process.communicate(timeout=200)
        except BaseException:
            # Its servers run in their own sessions, so the bench must stop them itself.
            process.send_signal(signal.SIGINT)
            raise
    assert process.returncode == 0, printed
    return printed


@pytest.mark.parametrize("postgres", ["15", "18", "19"])
def test_a_dozen_crashes_leave_what_the_clients_were_told(postgres: str) -> None:
    need(postgres)
    printed = bench("replay", "--crashes", "12", "--postgres", postgres, "--seed", "2")
    assert "12 crashes" in printed
    assert re.search(r"\d+ django replayed", printed)
    assert "faults: 0" in printed


def test_the_shop_is_measured_with_and_without_the_middleware_and_atomic_requests() -> None:
    printed = bench("replay_shop", "--failovers", "2")
    assert printed.count("noticed nothing") == 4


def test_extensions_and_audit_triggers_make_no_more_requests_of_the_shop_fail() -> None:
    assert "faults: 0" in bench("replay_shop", "--extensions", "--failovers", "1")


@pytest.mark.parametrize("postgres", ["15", "18", "19"])
def test_generated_histories_are_those_of_one_server(postgres: str) -> None:
    need(postgres)
    options = ("--crashes", "25", "--calm", "15", "--postgres", postgres, "--seed", "3")
    assert "faults: 0" in bench("replay_histories", *options)
