"""A staging copy's system user, unit and firewall rules."""

from pathlib import Path

import pytest

from flightmode.config import Config, parse_config
from flightmode.errors import ConfigInvalid
from flightmode.parts.staging.provision.units import render_staging_firewall, render_staging_socket, render_staging_unit
from flightmode.provision.uninstall import plan_uninstall
from tests.unit.provision.plan_setup import want
from tests.unit.proxy.staging_settings_setup import TOML


def config_with(postgres: str) -> Config:
    return parse_config(TOML.replace("[proxy]\n", f"[postgres]\n{postgres}\n[proxy]\n"), base=Path("/"))


def test_the_copy_has_its_own_user_and_sees_no_socket_of_production() -> None:
    config = config_with('also_at = ["localhost", "/var/run/postgresql"]')
    lines = render_staging_unit(config, "ams").splitlines()
    assert {"User=flightmode-staging", "NoNewPrivileges=yes"} <= set(lines)
    (hidden,) = (line for line in lines if line.startswith("InaccessiblePaths="))
    assert hidden.endswith(" -/run/flightmode/postgres -/var/run/postgresql")
    assert {"SocketUser=postgres", "SocketMode=0600"} <= set(render_staging_socket(config).splitlines())


def test_the_firewall_never_cuts_off_production_itself() -> None:
    assert render_staging_firewall(config_with("")).count('meta skuid "flightmode-staging"') == 4
    assert "skuid" not in render_staging_firewall(config_with('staging_user = "postgres"'))


@pytest.mark.parametrize("user", ["root", "flightmode"])
def test_a_user_who_has_the_keys_is_refused(user: str) -> None:
    with pytest.raises(ConfigInvalid, match="staging_user"):
        config_with(f'staging_user = "{user}"')


def test_uninstall_removes_the_user_where_there_is_one() -> None:
    for name, removes in (("ams", True), ("wit", False)):
        commands = "".join(step.command for step in plan_uninstall(want(name)).steps)
        assert ("userdel flightmode-staging" in commands) is removes
