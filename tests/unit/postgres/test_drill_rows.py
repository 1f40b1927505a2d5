"""Only a warning about the commit itself makes a drill's row unacknowledged."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from flightmode.errors import ServerRefusedConnection
from flightmode.parts.drills.postgres import probe_writes_table


@pytest.mark.parametrize(("sqlstate", "counts"), [("01000", False), ("57P01", True), ("57P02", True)])
async def test_a_success_with_a_warning(monkeypatch, sqlstate: str, counts: bool) -> None:
    handlers = []
    link = SimpleNamespace(add_notice_handler=handlers.append)
    said = SimpleNamespace(severity_nonlocalized="WARNING", sqlstate=sqlstate, message_primary="x")
    monkeypatch.setattr(probe_writes_table, "connect", AsyncMock(return_value=link))
    monkeypatch.setattr(probe_writes_table, "fetch_rows", AsyncMock(side_effect=lambda *_, **__: handlers[0](said)))
    with nullcontext() if counts else pytest.raises(ServerRefusedConnection):
        await probe_writes_table.DrillRows({}, "web").insert(1)
