"""The small processes that always run load no library that they can do without."""

import subprocess
import sys

import pytest

LARGE = {"aiohttp", "asyncio", "cattrs", "cryptography", "prometheus_client", "psycopg", "pydantic", "typer"}
ACTIONS = "flightmode.model.cluster.action"
LEADER_RULES = "flightmode.decide.leader"
NEEDED = {
    "cache_evictor": set(),
    "staging_cache": set(),
    "entry": {"asyncio", "cattrs", "cryptography"},
    "jobs": {"asyncio", "cattrs", "psycopg"},
}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("daemon", NEEDED)
def test_a_process_loads_only_the_large_libraries_that_it_needs(daemon: str) -> None:
    program = f"import sys, flightmode.daemon.{daemon}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert LARGE & set(loaded) == NEEDED[daemon]


@pytest.mark.slow
@pytest.mark.parametrize(
    "module", ["daemon.api", "daemon.entry", "daemon.jobs", "cli.commands.daemons", "cli.commands.proxy"]
)
def test_the_log_does_not_load_the_terminal_library(module: str) -> None:
    program = f"import sys, flightmode.{module}; print(*sys.modules); import rich.console"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert {"structlog", "rich"} & set(loaded) == {"structlog"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "unused"),
    [
        ("daemon.entry", ACTIONS),
        ("daemon.jobs", ACTIONS),
        ("config", "packaging.requirements"),
        ("daemon.api", LEADER_RULES),
        ("daemon.proxy", LEADER_RULES),
        ("daemon.duties.database_duties", LEADER_RULES),
    ],
)
def test_a_module_does_not_load_what_its_processes_seldom_use(module: str, unused: str) -> None:
    program = f"import sys, flightmode.{module}; print(*sys.modules); import {unused}"
    assert unused not in subprocess.check_output([sys.executable, "-c", program], text=True).split()
