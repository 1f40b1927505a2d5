"""`flightmode upgrade --system` says what it has left undone."""

import json
import os
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import cast

import pytest

from flightmode.cli.commands.upgrade import upgrade
from flightmode.cli.output import err, out
from flightmode.errors import RequestUnfinished
from flightmode.operations.rollout.rolling_update import RollingUpdate
from flightmode.provision import apt_upgrade
from flightmode.remote.port import RemoteCommandResult, RemoteHost
from tests.unit.provision.plan_setup import TEXT, want

KEPT_BACK = """Calculating upgrade...
The following packages have been kept back:
  postgresql-15 libpq5
  etcd-server
The following packages will be upgraded:
  bash
end
"""


@dataclass
class Host:
    says: str

    async def run(self, command: str, *, within_s: float) -> RemoteCommandResult:
        return RemoteCommandResult(0, self.says, "")


@pytest.mark.parametrize("of_ams", [KEPT_BACK, "end\n"])
def test_it_claims_the_newest_packages_only_if_none_is_held_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], of_ams: str
) -> None:
    async def one_step(rolling: RollingUpdate, *, primary_last: bool) -> int:
        remotes = cast("Mapping[str, RemoteHost]", {"ams": Host(of_ams), "fra": Host("end\n")})
        await rolling._planner([want("ams"), want("fra")], remotes)
        return 1

    monkeypatch.setattr(RollingUpdate, "update_all", one_step)
    toml, is_held = tmp_path / "flightmode.toml", of_ams == KEPT_BACK
    toml.write_text(TEXT)
    with out.capture() as shown:
        upgrade(toml, system=True, during_flight=True)
    assert ("newest packages" in shown.get()) != is_held
    assert ("ams: apt holds back etcd-server, libpq5, postgresql-15\n" in shown.get()) == is_held
    upgrade(toml, system=True, during_flight=True, json=True)
    held_back = {"ams": ["etcd-server", "libpq5", "postgresql-15"]} if is_held else {}
    assert json.loads(capsys.readouterr().out)["held_back"] == held_back


def upgrade_with(says: Mapping[str, str], toml: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def no_step(rolling: RollingUpdate, *, primary_last: bool) -> int:
        remotes = cast("Mapping[str, RemoteHost]", {name: Host(text) for name, text in says.items()})
        await rolling._planner([*map(want, says)], remotes)
        return 0

    monkeypatch.setattr(RollingUpdate, "update_all", no_step)
    toml.write_text(TEXT)
    upgrade(toml, system=True, during_flight=True)


def test_a_source_that_apt_could_not_read_is_no_success(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    apt = tmp_path / "apt-get"
    apt.write_text("""#!/bin/sh
echo "Hit:1 http://debian.example bookworm InRelease"
echo "Err:2 https://pgdg.example/apt bookworm-pgdg InRelease"
echo "Err:3 file:/srv/apt ./ Packages"
echo "Get:3 file:/srv/apt ./ Packages [210 B]"
echo "W: Failed to fetch https://pgdg.example/apt/dists/bookworm-pgdg/InRelease  No route" >&2
""")
    apt.chmod(0o755)
    monkeypatch.setattr(apt_upgrade, "locked_apt_command", lambda verb: f"{apt} {verb}")
    monkeypatch.setattr(apt_upgrade, "render_stale_units_script", lambda _: "")
    script = apt_upgrade.render_outdated_script(want("ams")).replace(apt_upgrade.NEWER_KERNEL, "")
    path = {"PATH": f"{tmp_path}:{os.defpath}"}
    said = subprocess.check_output(["sh", "-c", script], env=path, text=True)
    with pytest.raises(RequestUnfinished, match=r"sources:\n  ams: https://pgdg.example/apt$"):
        upgrade_with({"ams": said, "fra": "end\n"}, tmp_path / "flightmode.toml", monkeypatch)


def test_it_names_an_application_s_machine_that_needs_a_reboot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    says = dict.fromkeys(("ams", "web"), "reboot\nend\n")
    with err.capture() as shown:
        upgrade_with(says, tmp_path / "flightmode.toml", monkeypatch)
    assert "web needs a reboot" in shown.get()
    assert "ams" not in shown.get()
