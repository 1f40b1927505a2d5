"""Fixtures that run `init`, for tests of commands that need no running cluster."""

import tomllib
from collections.abc import Iterator
from copy import deepcopy
from functools import lru_cache
from pathlib import Path

import pytest

from tests.unit.commands import flightmode

_parse_toml = lru_cache(maxsize=64)(tomllib.loads)


@pytest.fixture(autouse=True)
def _parse_each_text_once(request: pytest.FixtureRequest) -> Iterator[None]:
    """Tests of commands would spend an eighth of their time on the comments of the same flightmode.toml."""
    with pytest.MonkeyPatch.context() as patch:
        # The tests of parsing need the plain parser: `deepcopy` fails on their deepest tables.
        if request.node.nodeid.startswith(("tests/unit/operations/", "tests/unit/provision/", "tests/unit/cli/")):
            patch.setattr(tomllib, "loads", lambda text, **options: deepcopy(_parse_toml(text, **options)))
        yield


@pytest.fixture(autouse=True)
def _skip_ssh_config() -> Iterator[None]:
    """Each `init` would start `ssh -G` nine times, to read a file without logins."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("flightmode.operations.local.new_machines.which", lambda _: None)
        yield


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
