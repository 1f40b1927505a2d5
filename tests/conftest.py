"""Settings and hooks for all tests."""

import errno
import gc
import os
import signal
import socket
import sys
from collections.abc import Generator
from contextlib import nullcontext
from importlib import import_module
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings

from flightmode.changes_made import forget_changes
from flightmode.signals import reset_signals
from hosts import ageless
from tests.tiers import durations
from tests.tiers.marks import (
    CORE,
    EXTENDED,
    PARALLEL,
    file_of,
    is_parallel,
    may_have_core_tests,
    only_core_programs,
    tier_of,
)

pytest_plugins = ["tests.failure_logs"]
# A failed assertion of a shared module shows its values too.
pytest.register_assert_rewrite("tests.unit", "tests.contract", "tests.integration", "tests.hosts")

reset_signals()
# Under `nohup` the tests outlive the terminal.  But children don't inherit a handler, so the
# programs that the tests start get the default action.
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)

# Tests look for whole sentences in the output.  The fixture `wrapping` is for those of the layout.
os.environ["FLIGHTMODE_WRAP"] = "0"
# This machine and the test hosts have Debian 12's PostgreSQL.
os.environ["FLIGHTMODE_NEW_POSTGRES"] = "15"
# No cluster may turn red because its PostgreSQL or its system has grown old.
os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), str(ageless.DIRECTORY))))
os.environ[ageless.RELEASED_SWITCH] = "1"
# Stories read the steps of `provision`, and a failed test needs them in its log.
os.environ["FLIGHTMODE_VERBOSE"] = "1"
# No test downloads the servers' Python from its origin.  Tests on hosts take it from `hosts.python_mirror`.
os.environ["FLIGHTMODE_PYTHON_MIRROR"] = "file:///nonexistent"
# `ssh` ignores HOME, so a wrapper keeps it away from the developer's ~/.ssh.
os.environ["PATH"] = f"{os.path.dirname(__file__)}/ssh_wrapper{os.pathsep}{os.environ['PATH']}"

# No deadline, because a busy machine makes any example slow. Each run tries the same examples.
settings.register_profile("flightmode", deadline=None, derandomize=True)
settings.load_profile("flightmode")


@pytest.fixture
def wrapping(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make commands wrap their output as they do for users: at 80 columns, because it is piped."""
    monkeypatch.delenv("FLIGHTMODE_WRAP")
    monkeypatch.delenv("COLUMNS", raising=False)


@pytest.fixture(autouse=True)
def own_command(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Generator[None]:
    """Begin and end each test as a command does, and keep a unit test away from other machines.

    It is a single fixture, because pytest's work for each fixture takes longer than a typical unit test.
    """
    forget_changes()
    file = file_of(request.node.nodeid)
    if file.startswith(("tests/unit/", "tests/house/")):
        _send_no_drill_holds(monkeypatch)
        _skip_release_probes(monkeypatch)
        # The client judges an error by its traceback, to which this would add a frame.
        if not file.startswith("tests/unit/client/"):
            _allow_only_loopback(monkeypatch)
    yield
    if pool := sys.modules.get("flightmode.remote.ssh_pool"):
        pool.close_masters()
    if config := sys.modules.get("flightmode.remote.ssh_config"):
        config.is_alias_of.cache_clear()


def _send_no_drill_holds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a command from calling the made-up addresses in its flightmode.toml."""
    holds = import_module("flightmode.parts.drills.operations.hold_off_drills")
    monkeypatch.setattr(holds, "send_hold", lambda *_: None)


def _skip_release_probes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Spare a command the failing `ssh` to each made-up address, which would ask for its release."""
    check = import_module("flightmode.operations.checks.supported_release")
    read_state = check._read_upgrade_state

    async def read_locally(cluster_dir: Any, name: str) -> Any:
        return await read_state(cluster_dir, name) if cluster_dir.host_of(name).startswith("127.") else None

    monkeypatch.setattr(check, "_read_upgrade_state", read_locally)


def _allow_only_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make other machines unreachable, because a test's made-up addresses may exist in a real network."""
    connect = socket.socket.connect

    def connect_locally(self: socket.socket, address: Any) -> None:
        is_tcp = self.family in (socket.AF_INET, socket.AF_INET6) and self.type == socket.SOCK_STREAM
        if is_tcp and address[0] != "localhost" and not ip_address(address[0]).is_loopback:
            raise OSError(errno.ENETUNREACH, f"a unit test may not connect to {address[0]}")
        connect(self, address)

    monkeypatch.setattr(socket.socket, "connect", connect_locally)
    master = import_module("flightmode.remote.ssh_master").SshMaster
    spawn = master._spawn

    def spawn_locally(self: Any, argv: list[str], prompts: Any) -> None:
        is_local = argv[-1] == "localhost" or argv[-1].startswith("127.")
        spawn(self, argv if is_local else [argv[0], "-oProxyCommand=false", *argv[1:]], prompts)

    monkeypatch.setattr(master, "_spawn", spawn_locally)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Don't import a file for the core tier if all its tests are in another one."""
    if config.option.markexpr in (CORE, f"{CORE} and not alone") and collection_path.match("test_*.py"):
        file = os.path.relpath(collection_path, config.rootpath)
        return None if may_have_core_tests(file, collection_path.read_text()) else True
    return None


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Let each worker begin at another place of a folder, so that it finds the bytecode that the others wrote.

    In the same order, all of them would compile each file at the same moment. The tests are sorted afterwards.
    """
    report = yield
    worker = getattr(collector.config, "workerinput", None)
    if worker and isinstance(collector, pytest.Directory):
        count = worker["workercount"]
        first = len(report.result) * (int(worker["workerid"].removeprefix("gw")) % count) // count
        report.result = report.result[first:] + report.result[:first]
    return report


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Mark each test with its tier, before `-m` selects.

    Workers take the longest files first, so that none of them is left alone with one at the end.
    """
    for item in items:
        file = file_of(item.nodeid)
        if item.get_closest_marker("slow_but_first") and any(item.callspec.indices.values()):  # type: ignore[attr-defined]
            item.add_marker("slow")
        marks = {mark.name for mark in item.iter_markers()}
        tier = tier_of(file, marks)
        item.add_marker(tier)
        fixtures = set(getattr(item, "fixturenames", ()))
        if tier == EXTENDED and is_parallel(file, marks, fixtures, item.path.read_text()):
            item.add_marker(PARALLEL)
        item.user_properties += [("file", file), ("tier", tier)]
    if hasattr(config, "workerinput"):
        seconds = durations.recorded()[EXTENDED if PARALLEL in config.option.markexpr else CORE]
        items.sort(key=lambda item: (-seconds.get(file_of(item.nodeid), 10), file_of(item.nodeid)))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    with only_core_programs() if item.get_closest_marker(CORE) else nullcontext():
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the imported modules and the collected tests out of all garbage collections.

    A full collection of them stops all threads of a test for a third of a second, and much longer
    on a busy machine. Some deadlines in the code under test are only one second.
    """
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


def pytest_collection_finish() -> None:
    gc.collect()
    gc.freeze()
    # At the default of 2,000 objects, collections take a twentieth of the tests' time.
    gc.set_threshold(20_000)
