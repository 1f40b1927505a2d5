"""The status shows a reload's effects late, also in a `provision` that has changed no service."""

import time
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from flightmode.operations.local.progress_events import ignore_progress
from flightmode.operations.rollout import provision
from flightmode.operations.rollout.hooks import Rollout
from tests.unit.operations.rollout.databases_in_turn_setup import HERE


async def test_the_last_status_is_read_a_while_after_the_reload(monkeypatch: pytest.MonkeyPatch) -> None:
    here, at_s = Mock(config=HERE.config), dict[str, float]()
    for name in ("submit_and_wait", "wait_until_healthy"):
        note = AsyncMock(side_effect=lambda *_, name=name: at_s.update({name: time.monotonic()}))
        monkeypatch.setattr(provision, name, note)
    monkeypatch.setattr(provision, "operator_client", MagicMock())
    monkeypatch.setattr(provision, "QUIET_S", 0.1)
    shown_s = await provision._reload_and_await_health(here, ["ams"], 1, (), has_changed=False)
    await provision._wait_for_healthy_status(Rollout(here, (), 1, ignore_progress, ()), shown_s, has_changed=False)
    assert at_s["wait_until_healthy"] - at_s["submit_and_wait"] >= 0.1
