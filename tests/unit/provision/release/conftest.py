"""No test here uses the user's cache, or the user's choice of wheel or profile."""

from pathlib import Path

import pytest

from flightmode.provision.release.cargo import PROFILE
from flightmode.provision.release.wheels import READY


@pytest.fixture(autouse=True)
def own_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    for name in (PROFILE, READY, "FLIGHTMODE_RUST"):
        monkeypatch.delenv(name, raising=False)
