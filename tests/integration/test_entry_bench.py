"""The entry's benchmarks run, and twenty drains under load cost no request."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.live_cluster import needs_servers

ROOT = Path(__file__).parents[2]
WITHIN_S = 800.0
pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(900), needs_servers]


def bench(name: str, *arguments: str) -> str:
    argv = [sys.executable, str(next(ROOT.glob(f"bench/*/{name}.py"))), *arguments]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, env=environment) as process:
        try:
            printed, _ = process.communicate(timeout=WITHIN_S)
        except BaseException:
            # Its servers run in their own sessions, so the benchmark must stop them itself.
            process.send_signal(signal.SIGINT)
            raise
    print(printed)
    assert process.returncode == 0, printed
    return printed


def test_twenty_drains_under_load_fail_no_request_and_repeat_no_post() -> None:
    printed = bench("drain", "--rounds", "20")
    assert re.search(r"^\d{4,} requests, 0 failed", printed, re.MULTILINE)
    assert "0 lost, 0 ran twice" in printed


def test_the_bench_of_requests_measures_each_way_in_one_run() -> None:
    printed = bench("entry", "--rounds", "1", "--seconds", "1")
    speed, cpu = printed.split("CPU for a request")
    for way in ("gunicorn alone", "plain HAProxy", "its entry", "the other entry", "the entry of ce759504"):
        assert re.search(rf"^\| 32 \| {way} \| [1-9].* \| 0 \|$", speed, re.MULTILINE), printed
    # HAProxy, the scheduler and the controller have each worked for the requests.
    assert re.search(r"^\| 32 \| its entry \|.*\)( \| [1-9]\d*){3} \| \d+ \|$", cpu, re.MULTILINE), printed
