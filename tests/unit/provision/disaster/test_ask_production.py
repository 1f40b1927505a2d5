"""What a disaster drill learns from production about its backups."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from flightmode.errors import NodeUnreachable
from flightmode.parts.drills.disaster import machine_access_interface
from flightmode.parts.drills.disaster.machine_access_interface import NETWORK, ProductionBackups

ANSWERS = {
    "/backups": {
        "ancestry": [{"stanza": "main"}, {"stanza": "main--1"}],
        "backups": [{"began_wall_s": 10.0}, {"began_wall_s": 20.0}],
    },
    "/status": {"system_identifier": "71"},
}


@pytest.mark.parametrize(
    ("silent", "expected"),
    [
        (None, ProductionBackups("main--1", 20.0, "71")),
        ("/status", ProductionBackups("main--1", 20.0, None)),
        ("/backups", ProductionBackups(None, None, "71")),
    ],
)
async def test_each_answer_counts_without_the_other(
    monkeypatch: pytest.MonkeyPatch, silent: str | None, expected: ProductionBackups
) -> None:
    async def get_best(path: str) -> SimpleNamespace:
        if path == silent:
            raise NodeUnreachable("it is silent")
        return SimpleNamespace(body=ANSWERS[path])

    @asynccontextmanager
    async def connect(*_: object) -> AsyncIterator[SimpleNamespace]:
        yield SimpleNamespace(get_best=get_best)

    monkeypatch.setattr(machine_access_interface, "operator_client", connect)
    assert await NETWORK.fetch_backup_info(Mock()) == expected
