"""A command that can wait for `flightmode upgrade` does not restart the cache of an older release."""

from contextlib import nullcontext
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.config import parse_config
from flightmode.errors import RequestRefused
from flightmode.model.app.cache import SERVER
from flightmode.operations.local.progress_events import ignore_progress
from flightmode.operations.rollout import apply_config, rolling_update
from flightmode.operations.rollout.rolling_update import RollingUpdate
from flightmode.operations.upgrade_release_or_os import prepare_os_upgrade
from flightmode.parts.cache.provision.plan import plan_restarts
from flightmode.provision import apt_upgrade
from flightmode.provision.step import HostPlan
from flightmode.remote.port import RemoteCommandResult
from tests.unit.provision.cache_setup import TABLE, want
from tests.unit.provision.plan_setup import BARE, TEXT

HERE = Mock(config=parse_config(TEXT + TABLE), path=Path("flightmode.toml"), home=Path("/nonexistent"))


@pytest.fixture(autouse=True)
def old_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    remotes = dict.fromkeys(HERE.config.nodes, Mock(run=AsyncMock(return_value=RemoteCommandResult(2, "", ""))))
    for module in (apply_config, rolling_update):
        monkeypatch.setattr(module, "connect_to_hosts", lambda *_: nullcontext(remotes))
    monkeypatch.setattr(rolling_update, "require_nothing_pending", Mock())
    monkeypatch.setattr(rolling_update, "check_no_node_moved", AsyncMock())
    monkeypatch.setattr(rolling_update, "find_primary", AsyncMock(return_value="ams"))
    monkeypatch.setattr(RollingUpdate, "desired_host", lambda _, name: want(name))


async def test_an_upgrade_of_debian_refuses_while_it_plans(monkeypatch: pytest.MonkeyPatch) -> None:
    age = apt_upgrade.OutdatedSoftware(("libc6",), frozenset(), reboot=False)
    monkeypatch.setattr(apt_upgrade, "inspect_outdated", AsyncMock(return_value=age))
    rolling, _ = prepare_os_upgrade(HERE, wait_s=1.0, report=ignore_progress)
    assert (await rolling.plan_machines(["wit"]))[0].steps
    with pytest.raises(RequestRefused, match="ams runs a release that may lose writes"):
        await rolling.plan_machines(["ams"])


async def test_config_apply_refuses_only_for_a_server_that_is_due(monkeypatch: pytest.MonkeyPatch) -> None:
    restarts = plan_restarts(HERE.config, want("ams"), BARE, {SERVER})
    plans = [HostPlan("fra", (), ()), HostPlan("ams", (), tuple(restarts))]
    monkeypatch.setattr(apply_config, "plan_all_hosts", AsyncMock(return_value=plans))
    with pytest.raises(RequestRefused, match="ams runs a release that may lose writes"):
        await apply_config.apply_settings(HERE, wait_s=1.0, report=ignore_progress)
