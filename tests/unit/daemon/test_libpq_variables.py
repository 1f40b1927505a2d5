"""No daemon's connection takes an option from the environment that the daemon was started in."""

import asyncio
import os
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any

import pytest
from psycopg import pq

from flightmode.daemon import agent, import_worker, major_trial, proxy, steward

ANY: Any = SimpleNamespace()
STARTS: dict[str, Callable[[], None]] = {
    "agent": lambda: agent.run_agent(ANY),
    "steward": lambda: steward.run_steward(ANY, "ams"),
    "proxy": lambda: proxy.run_proxy(ANY, ANY, ANY),
    "import": lambda: import_worker.main("flightmode.toml", "ams"),
    "trial": major_trial.main,
}


class Began(Exception):
    """The daemon has come to its first piece of work."""


def begin(work: object, *_: object) -> None:
    if isinstance(work, Coroutine):
        work.close()
    raise Began


def from_outside() -> list[bytes]:
    return [each.keyword for each in pq.Conninfo.get_defaults() if each.val == b"outside"]


@pytest.mark.parametrize("daemon", STARTS)
def test_libpq_sees_none_of_its_variables(daemon: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("PGPASSWORD", "PGHOSTADDR", "AWS_REGION"):
        monkeypatch.setenv(name, "outside")
    monkeypatch.setattr("sys.argv", ["", "obstacles", "ams", "18"])
    monkeypatch.setattr(asyncio, "run", begin)
    monkeypatch.setattr(major_trial, "load_cluster_dir", begin)
    monkeypatch.setattr(import_worker, "signal", SimpleNamespace(signal=begin, SIGHUP=1, SIG_IGN=1))
    assert sorted(from_outside()) == [b"hostaddr", b"password"]
    with pytest.raises(Began):
        STARTS[daemon]()
    assert (from_outside(), os.environ["AWS_REGION"]) == ([], "outside")
