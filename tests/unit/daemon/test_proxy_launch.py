"""What a proxy gets from the child that reads flightmode.toml for a reload."""

import os
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.config import parse_config, policy_of
from flightmode.daemon.proxy_launch import ProxyLaunch, read_config_in_child
from flightmode.errors import ProxySettingsWrong
from flightmode.version import build_version
from tests.unit.provision.plan_setup import TEXT

pytestmark = pytest.mark.slow


@pytest.fixture
def launch(tmp_path: Path) -> ProxyLaunch:
    toml = tmp_path / "flightmode.toml"
    toml.write_text(TEXT)
    return ProxyLaunch(Mock(), toml, Mock(run_dir=tmp_path), False, False, [], [], build_version())


def test_what_the_environment_prints_does_not_spoil_the_settings(
    launch: ProxyLaunch, monkeypatch: pytest.MonkeyPatch
) -> None:
    launch.toml.with_name("sitecustomize.py").write_text("print('tracing is on')")
    monkeypatch.setenv("PYTHONPATH", str(launch.toml.parent), prepend=os.pathsep)
    assert policy_of(read_config_in_child(launch)) == policy_of(parse_config(TEXT))


def test_settings_that_another_version_has_read_are_refused(launch: ProxyLaunch) -> None:
    with pytest.raises(ProxySettingsWrong, match="another version"):
        read_config_in_child(replace(launch, version="0.0.1"))
