"""A git clone of the cluster's directory has no keys, and every verb says so."""

import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import typer

from flightmode.cli.main import app
from flightmode.operations.local.config_file import DEFAULT_CONFIG
from flightmode.operations.local.keyless_copy import find_keyless_copy
from tests.unit.commands import flightmode

Capsys = pytest.CaptureFixture[str]
pytestmark = pytest.mark.skipif(DEFAULT_CONFIG.parent.exists(), reason="this machine is a node")


@pytest.fixture
def clone(tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch) -> Path:
    nodes = ("--database=ams=127.9.0.1", "--database=fra=127.9.0.2", "--witness=wit=127.9.0.3")
    assert flightmode(capsys, "init", tmp_path / "lost", *nodes).status == 0
    script = (
        "git init -q; git add .; git -c user.name=a -c user.email=a@a.test commit -qm a; git clone -q . ../new/cluster"
    )
    subprocess.run(["sh", "-ec", script], cwd=tmp_path / "lost", check=True)
    monkeypatch.chdir(tmp_path / "new" / "cluster")
    return Path.cwd()


def list_command_lines(command: Any, words: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    """Yield each verb that takes --config, with a value for everything that it requires."""
    for name, each in getattr(command, "commands", {}).items():
        yield from list_command_lines(each, (*words, name))
    if any(each.name == "config" for each in command.params) and words != ("proxy",):
        for each in (each for each in command.params if each.required):
            value = {("maintenance",): "on", ("pause",): "1h"}.get(words, "flightmode.toml")
            words += (value,) if each.param_type_name == "argument" else (f"{each.opts[0]}={value}",)
        yield words


def assert_refused(capsys: Capsys, *words: str | Path) -> None:
    ran = flightmode(capsys, *words)
    said = " ".join(ran.err.split())
    assert ran.status in (66, 125), (words, ran.err)
    assert "this copy of the cluster's directory has no keys" in said, words
    assert "flightmode regain cluster" in said
    assert "/etc/flightmode" not in said
    assert "flightmode init" not in said


@pytest.mark.slow
def test_every_verb_says_how_to_get_the_keys_and_changes_nothing(clone: Path, capsys: Capsys) -> None:
    lines = list(list_command_lines(typer.main.get_command(app)))
    assert len(lines) > 70
    for words in lines:
        assert_refused(capsys, *words)
    assert {each.name for each in clone.iterdir()} == {".git", ".gitignore", "flightmode.toml"}


def test_it_is_also_found_from_above_by_name_and_without_its_gitignore(
    clone: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    (clone / ".gitignore").unlink()
    monkeypatch.chdir(clone.parent)
    assert_refused(capsys, "status")
    assert_refused(capsys, "provision", "--config", clone / "flightmode.toml")


@pytest.mark.slow_but_first
@pytest.mark.parametrize("words", [(), (".",), (".", "--renew"), ("cluster",)])
def test_init_makes_no_keys_there(clone: Path, capsys: Capsys, words: tuple[str, ...]) -> None:
    assert_refused(capsys, "init", *words)
    assert list(clone.rglob("*.key")) == []


@pytest.mark.usefixtures("clone")
def test_what_needs_no_keys_of_the_directory_still_works(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert flightmode(capsys, "check", "--file-only", "--config=flightmode.toml").status == 0
    asked = flightmode(capsys, "status", "--config=flightmode.toml", "--json", "--tls", tmp_path / "lost/operator")
    assert asked.error["code"] == "FM520", "it has tried the nodes"
    monkeypatch.setenv("FLIGHTMODE_DEPLOY_SECRET", "cut off")
    assert "FLIGHTMODE_DEPLOY_SECRET" in flightmode(capsys, "status", "--json").error["message"]


@pytest.mark.usefixtures("clone")
def test_a_job_in_ci_that_lacks_its_secret_is_told_so(capsys: Capsys) -> None:
    assert "In CI, set FLIGHTMODE_DEPLOY_SECRET" in flightmode(capsys, "deploy").err
    assert "In CI" not in flightmode(capsys, "provision").err


def test_it_is_also_found_if_the_user_has_deleted_the_comments(clone: Path, capsys: Capsys) -> None:
    toml = clone / "flightmode.toml"
    toml.write_text(toml.read_text().partition("\n\n")[2])
    assert_refused(capsys, "status")


@pytest.mark.parametrize("kept", ["ca", "operator", "nodes", "tls"])
def test_a_copy_with_some_of_the_keys_is_not_refused(clone: Path, kept: str) -> None:
    assert find_keyless_copy([clone / "flightmode.toml"]) is not None
    (clone / kept).mkdir()
    assert find_keyless_copy([clone / "flightmode.toml"]) is None
