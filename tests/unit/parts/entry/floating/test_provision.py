"""Which hosts get the hook and its secret, and what [entry.floating] refuses."""

from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.errors import ConfigInvalid, EntryFileWrong
from flightmode.model.web.floating_address import FloatingSettings
from flightmode.parts.entry.haproxy.provision.units import render_controller_unit, render_haproxy_unit
from flightmode.pki import write_private
from flightmode.provision.desired.desired_state import DesiredFile, Ownership
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.host_file_bundle import load_host_bundle
from tests.unit.commands import flightmode
from tests.unit.config.parsing_setup import GOOD

ENTRY = '\n[entry]\ndomains = ["shop.example"]\n[entry.floating]\n'
ADDRESS = 'address = "203.0.113.9"\n'


@pytest.mark.slow
def test_only_the_hosts_that_call_the_hook_get_it(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    home = tmp_path / "cluster"
    assert flightmode(capsys, "init", home).status == 0
    toml = home / "flightmode.toml"

    def shipped(name: str, lines: str) -> dict[str, DesiredFile]:
        config = parse_config(GOOD + ENTRY + ADDRESS + lines)
        files = build_desired_host(config, name, load_host_bundle(config, toml, name)).files
        return {f.path.removeprefix("/etc/flightmode/"): f for f in files if "floating" in f.path}

    with pytest.raises(EntryFileWrong, match="needs the API token for hetzner"):
        shipped("ams", 'hook = "hetzner"')
    with pytest.raises(EntryFileWrong, match="No such file"):
        shipped("ams", 'hook = "own"')
    (home / "floating-hook").write_text("true\n")
    with pytest.raises(EntryFileWrong, match="first line"):
        shipped("ams", 'hook = "own"')
    (home / "floating-hook").write_bytes(b"\xef\xbb\xbf#!/bin/sh\r\ntrue\r\n")
    write_private(home / "secrets" / "floating", "token\n")
    hook, secret = (shipped("ams", 'hook = "own"')[p] for p in ("floating-hook", "secrets/floating"))
    assert (hook.content, hook.owned) == (b"#!/bin/sh\ntrue\n", Ownership(0o750, "root:postgres"))
    assert (secret.content, secret.owned.mode) == (b"token\n", 0o600)
    anycast = 'hook = "own"\nanycast = true'
    assert shipped("wit", anycast) == shipped("wit", 'hook = "own"') == {}
    modes = {path: each.owned.mode for path, each in shipped("ams", anycast).items()}
    assert modes == {"entry/floating-hook": 0o750, "entry/floating": 0o600}


def test_haproxy_s_unit_withdraws_the_route_and_only_the_controller_may_use_bird() -> None:
    bird = FloatingSettings("2001:db8::9", "bird", is_anycast=True)
    assert "ip address replace 2001:db8::9/128 dev lo\n" in render_controller_unit(bird)
    assert "SupplementaryGroups=bird\n" in render_controller_unit(bird)
    assert "SupplementaryGroups" not in render_haproxy_unit(bird)
    (line,) = (each for each in render_haproxy_unit(bird).splitlines() if "ExecStopPost" in each)
    assert "--reuid=flightmode-entry" in line
    assert "flightmode.daemon.withdraw" in line
    assert render_haproxy_unit(FloatingSettings("203.0.113.9", "hetzner")) == render_haproxy_unit()
    assert render_controller_unit(FloatingSettings("203.0.113.9", "digitalocean")) == render_controller_unit()


@pytest.mark.parametrize(
    ("lines", "key"),
    [
        (ADDRESS, "floating.hook"),
        ('hook = "bird"', "floating.address"),
        ('hook = "bird"\naddress = "203.0.113.0/24"', "floating.address"),
        ('hook = "bird"\naddress = "0.0.0.0"', "floating.address"),
        ('hook = "bird"\naddress = "FD00:0::3"', "floating.address"),
        ('hook = "digitalocean"\naddress = "2001:db8::9"', "floating.address"),
        (f'{ADDRESS}hook = "hetzner"\nanycast = true', "floating.anycast"),
        (f'{ADDRESS}hook = "hetzner"\napi_url = "http://api.example/v1"', "floating.api_url"),
        (f'{ADDRESS}hook = "bird"\n[entry.dns]\nprovider = "linode"', "dns.provider"),
    ],
)
def test_a_wrong_table_is_refused_with_its_key(lines: str, key: str) -> None:
    with pytest.raises(ConfigInvalid) as caught:
        parse_config(GOOD + ENTRY + lines)
    assert any(each.startswith(f"entry.{key}") for each in caught.value.problems)
