"""Fixtures that run `init`, for tests of commands that need no running cluster."""

from pathlib import Path

import pytest

from tests.unit.commands import flightmode


@pytest.fixture
def made(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Path:
    """A cluster's directory as `init` makes it."""
    directory = tmp_path / "cluster"
    assert flightmode(capsys, "init", directory).status == 0
    return directory


@pytest.fixture
def toml(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Path:
    """The flightmode.toml of a new cluster: ams, fra and the witness wit."""
    home = tmp_path / "cluster"
    assert flightmode(capsys, "init", home).status == 0
    return home / "flightmode.toml"
