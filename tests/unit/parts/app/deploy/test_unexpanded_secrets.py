"""Tests that `upgrade` and `provision` name the secrets whose value changes, and never show one."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.cli.commands import upgrade
from flightmode.cli.output import err
from flightmode.model.app.app_paths import STAGING
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.local.progress_events import Caution, News
from flightmode.parts.app.deploy.provision import app_update, unexpanded_secrets
from flightmode.parts.app.machines.provision.environment import read_app_secrets, render_environment_file
from flightmode.pki import write_private
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.plan import HostPlan
from flightmode.provision.step import AppWork
from flightmode.remote.port import RemoteCommandResult
from tests.unit.config.text.entry_edit_setup import TEXT
from tests.unit.parts.app.machines.scratch import Scratch
from tests.unit.provision.plan_setup import BUNDLE

WRITTEN = {"PASSWORD": "hunter2", "MAIL_URL": "smtp://shop:${PASSWORD}@mail", "PEM": "a\n${PASSWORD}", "KEY": "$x${"}
NAMED = "the value of MAIL_URL, PEM changes with `flightmode provision`"


@dataclass
class OldSite:
    """A machine has the secrets as an older release has installed them."""

    toml: Path
    machine: Scratch

    def desired_host(self, name: str) -> DesiredHost:
        return build_desired_host(load_cluster_dir(self.toml).config, name, BUNDLE)

    def install(self, variables: dict[str, str]) -> None:
        (self.machine.home / "etc/environment").write_bytes(render_environment_file(variables))

    @asynccontextmanager
    async def connect(self, _: object, hosts: Sequence[DesiredHost]) -> AsyncIterator[dict[str, Scratch]]:
        yield {host.name: self.machine for host in hosts}


@pytest.fixture
def old(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> OldSite:
    site = OldSite(tmp_path / "flightmode.toml", Scratch(tmp_path / "machine"))
    site.toml.write_text(f'{TEXT}[app]\ncommand = "serve"\nsecrets_file = "app.env"\n')
    write_private(tmp_path / "app.env", "".join(f"{name}='{value}'\n" for name, value in WRITTEN.items()))
    site.install(WRITTEN)
    monkeypatch.setattr(unexpanded_secrets, "connect_to_hosts", site.connect)
    return site


@pytest.mark.slow_but_first
@pytest.mark.parametrize("plan", [True, False])
def test_an_upgrade_names_them_until_the_machines_have_the_new_values(
    old: OldSite, monkeypatch: pytest.MonkeyPatch, plan: bool
) -> None:
    rolling = Mock(
        find_healthy_primary=AsyncMock(), plan_machines=AsyncMock(return_value=[]), desired_host=old.desired_host
    )
    monkeypatch.setattr(upgrade, "prepare_release_upgrade", AsyncMock(return_value=(rolling, "new")))
    monkeypatch.setattr(upgrade, "read_all_releases", AsyncMock(return_value={}))
    monkeypatch.setattr(upgrade, "require_no_flight", AsyncMock())
    monkeypatch.setattr(upgrade, "upgrade_and_verify", AsyncMock(return_value=0))

    def read_warnings() -> str:
        with err.capture() as output:
            upgrade.upgrade(old.toml, plan=plan, json=True)
        return " ".join(output.get().split())

    warnings = read_warnings()
    assert (NAMED in warnings, "hunter2" in warnings, "smtp" in warnings) == (True, False, False)
    old.install(read_app_secrets(load_cluster_dir(old.toml).config, old.toml.parent))
    assert "changes" not in read_warnings()


async def test_provision_names_them_before_it_restarts_the_application(
    old: OldSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    news = list[News]()
    monkeypatch.setattr(app_update, "check_new_settings", AsyncMock(side_effect=KeyboardInterrupt))
    planned = [(old.desired_host("ams"), HostPlan("ams", (), (), app=AppWork.RESTART))]
    with pytest.raises(KeyboardInterrupt):
        await app_update.AppUpdate(load_cluster_dir(old.toml), planned, news.append).update_machines()
    assert [NAMED in item.text for item in news if isinstance(item, Caution)] == [True]


async def test_those_of_the_staging_site_are_named_with_its_own_command(
    old: OldSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def read_file(command: str) -> RemoteCommandResult:
        installed = WRITTEN if STAGING.environment_file in command else {}
        return RemoteCommandResult(0, render_environment_file(installed).decode(), "")

    hosts = [old.desired_host("ams")]
    staging = 'domain = "staging.example.org"\nmachine = "ams"\nsecrets_file = "app.env"\n'
    old.toml.write_text(f'{TEXT}[app]\ncommand = "serve"\n[app.staging]\n{staging}')
    monkeypatch.setattr(old.machine, "run", read_file)
    news = list[News]()
    await unexpanded_secrets.warn_of_changing_secrets(load_cluster_dir(old.toml), hosts, news.append)
    named = NAMED.replace("provision", "deploy --staging")
    assert [named in item.text for item in news if isinstance(item, Caution)] == [True]
