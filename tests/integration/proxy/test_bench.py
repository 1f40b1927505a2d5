"""The smallest run of each benchmark succeeds and prints its results."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
# Without the proxy's source, the benchmarks measure only the other poolers.
OURS = (ROOT / "rust/proxy/Cargo.toml").exists()
pytestmark = [
    pytest.mark.integration,
    pytest.mark.timing,
    pytest.mark.timeout(240),
    pytest.mark.skipif(
        not all(map(shutil.which, ("pgbouncer", "haproxy", "strace"))),
        reason="./dev bench proxy installs PgBouncer, HAProxy and strace",
    ),
]

WITHIN_S = 200.0


def bench(name: str, *arguments: str, **environment: str) -> str:
    process = subprocess.Popen(
        [
            sys.executable,
            next(ROOT.glob(f"bench/*/{name}.py")),
            "--quick",
            *([] if OURS else ["--no-ours"]),
            *arguments,
        ],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=os.environ | {"PYTHONPATH": str(ROOT)} | environment,
    )
    try:
        printed, wrong = process.communicate(timeout=WITHIN_S)
    except BaseException:
        # Its servers run in their own sessions, so the benchmark must stop them itself.
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=30)
        raise
    assert process.returncode == 0, wrong[-3000:]
    return printed


def test_the_bench_of_costs_measures_both_sides_in_one_run():
    printed = bench("proxy", "--only", "latency,writes,syscalls,logins,idle")
    assert "a lone write, prepared, 64 clients: all CPU" in printed
    assert "added p50, 1 client, simple" in printed
    assert ("Flightmode" in printed) == OURS
    assert "PgBouncer 1.24" in printed


def test_the_proxy_as_it_is_installed_takes_the_place_of_the_data_path():
    shipped = str(ROOT / "bench/pooling/installed_proxy.py")
    printed = bench("proxy", "--only", "latency", FLIGHTMODE_SERVE=shipped)
    assert "Flightmode" in printed


def test_the_bench_of_holding_tells_what_each_client_saw():
    printed = bench("hold", "--faults", "kill", "--failovers", "1", "--limit", "6")
    assert "the primary is killed" in printed
    assert "held clients are answered" in printed
