"""Tests the shell around a build.  tests/integration/test_build.py has the real installers."""

import subprocess
from pathlib import Path

import pytest

from flightmode.model.app import PRODUCTION
from flightmode.operations.app import scripts
from flightmode.operations.app.install_scripts import install_packages
from flightmode.operations.app.user_shell import wrap_command
from flightmode.project.build_plan import plan_build
from tests.unit.operations.app.scratch import Scratch
from tests.unit.project.samples import make_project, read_sample


@pytest.mark.parametrize("signals", ["", "trap '' PIPE;"], ids=["default", "as under systemd"])
@pytest.mark.parametrize(
    ("command", "succeeds"),
    [
        ('yes "yes" | head -n 1 && true', True),
        ("yes | false", False),
        ("false | tee", False),
        ("seq 1000000 | head -n 1", False),
    ],
)
def test_only_yes_may_lose_its_reader(signals: str, command: str, succeeds: bool) -> None:
    words = ["sh", "-c", f'{signals} exec "$@"', "sh", *wrap_command(command)]
    assert (subprocess.run(words, capture_output=True, check=False).returncode == 0) == succeeds


def test_a_python_stays_while_a_kept_release_names_it(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    (machine.root / "built").mkdir(parents=True)
    for release, python in (("a", "3.12.1"), ("b", "3.12.10")):
        (machine.root / "releases" / release).mkdir(parents=True)
        (machine.root / "pythons" / python).mkdir(parents=True)
        (machine.root / "built" / release).write_text(f"{machine.root}/pythons/{python}/bin/python")
    assert machine.sh("set -e\n" + scripts.prune(PRODUCTION, ["b"])).status == 0
    assert [each.name for each in (machine.root / "pythons").iterdir()] == ["3.12.10"]


@pytest.mark.parametrize(
    ("tool", "words"),
    [
        ("uv", "--no-dev --frozen"),
        ("poetry-2", "poetry install --no-interaction --only main --no-root"),
        ("pdm", "pdm install --check --frozen-lockfile --prod"),
        ("pipenv", "pipenv sync"),
        ("pylock", "-r pylock.toml"),
    ],
)
def test_no_installer_may_write_the_lock_anew(tool: str, words: str) -> None:
    assert f"{words}\n" in install_packages("/app", plan_build(make_project(read_sample(tool))))
