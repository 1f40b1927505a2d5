"""A cluster's directory for tests of commands that need no running cluster, and caches for costly pure functions."""

import shutil
import tomllib
from collections.abc import Iterable, Iterator
from copy import deepcopy
from functools import cache, lru_cache
from pathlib import Path

import pytest

from flightmode.cli.main import run
from flightmode.operations.local import new_machines
from flightmode.parts.app.release.check import steps as release_check
from flightmode.provision.desired import systemd_units

_parse_toml = lru_cache(maxsize=64)(tomllib.loads)
_pack_probe = cache(release_check.pack_probe)
_render_sandbox = lru_cache(maxsize=64)(systemd_units.render_sandbox_options)


def _render_sandbox_once(reads: Iterable[Path] = (), writes: Iterable[Path] = ()) -> str:
    return _render_sandbox(tuple(reads), tuple(writes))


def _skip_ssh_config(patch: pytest.MonkeyPatch) -> None:
    """Each `init` would start `ssh -G` nine times, to read a file without logins."""
    patch.setattr(new_machines, "which", lambda _: None)


@pytest.fixture(autouse=True)
def _skip_repeated_work(request: pytest.FixtureRequest) -> Iterator[None]:
    """Each cached function would take an eighth of the time of the tests of a command or a deploy."""
    with pytest.MonkeyPatch.context() as patch:
        _skip_ssh_config(patch)
        patch.setattr(release_check, "pack_probe", _pack_probe)
        patch.setattr(systemd_units, "render_sandbox_options", _render_sandbox_once)
        # The tests of parsing need the plain parser: `deepcopy` fails on their deepest tables.
        if request.node.nodeid.startswith(("tests/unit/operations/", "tests/unit/provision/", "tests/unit/cli/")):
            patch.setattr(tomllib, "loads", lambda text, **options: deepcopy(_parse_toml(text, **options)))
        yield


@pytest.fixture(scope="session")
def _first_cluster(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The result of one `init`. Tests get copies of it, so they have the same keys."""
    directory = tmp_path_factory.mktemp("init") / "cluster"
    with pytest.MonkeyPatch.context() as patch:
        _skip_ssh_config(patch)
        with pytest.raises(SystemExit) as ended:
            run(["init", str(directory)])
    assert not ended.value.code
    return directory


@pytest.fixture
def made(tmp_path: Path, _first_cluster: Path) -> Path:
    """A cluster's directory as `init` makes it."""
    return shutil.copytree(_first_cluster, tmp_path / "cluster", symlinks=True)


@pytest.fixture
def toml(tmp_path: Path, _first_cluster: Path) -> Path:
    """The flightmode.toml of a new cluster: ams, fra and the witness wit."""
    return shutil.copytree(_first_cluster, tmp_path / "cluster", symlinks=True) / "flightmode.toml"
