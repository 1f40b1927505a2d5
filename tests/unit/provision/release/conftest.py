"""No test here uses the user's cache, or the user's choice of wheel, profile or Python."""

import json
from pathlib import Path

import pytest

from flightmode.provision.release.cargo import PROFILE
from flightmode.provision.release.interpreter import MIRROR
from flightmode.provision.release.wheels import READY
from tests.unit.provision.release.parts import list_python


@pytest.fixture(scope="session")
def python_list(tmp_path_factory: pytest.TempPathFactory) -> Path:
    listed = tmp_path_factory.mktemp("pythons") / "pythons.json"
    listed.write_text(json.dumps({machine: list_python(listed.parent, machine) for machine in ("x86_64", "aarch64")}))
    return listed


@pytest.fixture(autouse=True)
def own_environment(tmp_path: Path, python_list: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setenv(MIRROR, str(python_list))
    for name in (PROFILE, READY, "FLIGHTMODE_RUST"):
        monkeypatch.delenv(name, raising=False)
