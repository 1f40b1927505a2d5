"""Errors of the command line say where the problem is, and what to type."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.operations.local.node_addresses import QuickConfig
from tests.unit.commands import flightmode

Capsys = pytest.CaptureFixture[str]


@pytest.fixture
def made(tmp_path: Path, capsys: Capsys) -> Path:
    """The flightmode.toml of a cluster whose directory is not called `cluster`."""
    directory = tmp_path / "staging"
    assert flightmode(capsys, "init", directory).status == 0
    return directory / "flightmode.toml"


def test_a_hint_that_leads_to_a_machine_has_the_login_of_the_file(made: Path) -> None:
    assert load_cluster_dir(made).ssh_arguments("10.0.0.1") == "root@10.0.0.1"
    assert QuickConfig(made).ssh_arguments("10.0.0.1") == "root@10.0.0.1"
    given = 'ssh_user = "ada"\nssh_port = 2222\nssh_key = "/home/ada/a key"\n'
    made.write_text(made.read_text().replace("[provision]\n", f"[provision]\n{given}"))
    told = load_cluster_dir(made).ssh_arguments("10.0.0.1")
    assert told == "-i '/home/ada/a key' -p 2222 ada@10.0.0.1"
    assert QuickConfig(made).ssh_arguments("10.0.0.1") == told
    made.write_text(made.read_text().replace("/home/ada/a key", "keys/ada"))
    assert QuickConfig(made).ssh_arguments("10.0.0.1") == load_cluster_dir(made).ssh_arguments("10.0.0.1")


@pytest.mark.skipif(DEFAULT_CONFIG.exists(), reason="this machine is a node")
def test_without_a_file_it_is_said_how_to_name_one(capsys: Capsys) -> None:
    ran = flightmode(capsys, "status")
    assert ran.status == 66
    assert "change to the cluster's directory, or give the path with --config or FLIGHTMODE_CONFIG" in ran.err
    assert "hint: find ~ -name flightmode.toml" in ran.err


def test_certificates_that_are_no_good_are_renewed_in_the_cluster_that_was_named(made: Path, capsys: Capsys) -> None:
    (made.parent / "operator" / "client.key").write_text("x")
    ran = flightmode(capsys, "status", "--config", made, "--json")
    assert (ran.status, ran.error["code"]) == (78, "FM412")
    assert ran.error["hint"] == f"flightmode certs renew --config {made}"
    (made.parent / "ca" / "ca.key").unlink()
    ran = flightmode(capsys, "status", "--config", made, "--json")
    assert ran.error["hint"] == "flightmode init --help", "who can renew them is elsewhere"


def test_a_moment_without_from_backup_is_refused_before_any_file_is_read(tmp_path: Path, capsys: Capsys) -> None:
    """Otherwise a user who has lost all machines would get an empty database."""
    toml = tmp_path / "flightmode.toml"
    ran = flightmode(capsys, "provision", "--at", "14:03", "--config", toml, "--json")
    assert (ran.error["code"], ran.error["message"]) == ("FM502", "--at needs --from-backup")


@pytest.mark.slow
def test_an_upgrade_that_has_nobody_to_ask_says_so_before_it_makes_anything(
    tmp_path: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Building the wheels may take a minute."""
    cache = tmp_path / "cache"
    monkeypatch.setenv("XDG_CACHE_HOME", str(cache))
    home = tmp_path / "cluster"
    nodes = ("--database", "ams=127.9.0.1", "--database", "fra=127.9.0.2", "--witness")
    assert flightmode(capsys, "init", home, *nodes, "wit=127.9.0.3").status == 0
    for words in (["--plan"], []):
        toml = home / "flightmode.toml"
        ran = flightmode(capsys, "upgrade", *words, "--config", toml, "--json")
        assert (ran.status, ran.error["code"]) == (69, "FM801")
        assert not cache.exists()


# ------------------------------------------------------------------------- init


@pytest.mark.parametrize("words", [("--witness", "wit=h.net"), ("--name", "a b"), ("--witness", "Wit=10.0.0.3")])
def test_what_was_given_wrongly_is_given_anew_and_no_file_is_edited(
    tmp_path: Path, capsys: Capsys, words: tuple[str, ...]
) -> None:
    ran = flightmode(capsys, "init", tmp_path / "c", *words, "--json")
    assert (ran.status, ran.error["code"]) == (78, "FM402")
    assert ran.error["message"].startswith("the command line has 1 mistake:")
    assert "(line " not in ran.error["message"]
    assert ran.error["hint"] == "flightmode init --help"


@pytest.mark.slow
def test_where_nothing_can_be_made_init_says_where(made: Path, capsys: Capsys) -> None:
    ran = flightmode(capsys, "init", made / "below" / "it", "--json")
    assert (ran.status, ran.error["code"]) == (73, "FM404")
    assert ran.error["message"].startswith(f"can't write to {made}/below/it: ")
    assert ran.error["hint"] == f"ls -ld {made}"
    renewed = made.parent / "apps"
    renewed.write_text("in the way")
    text = made.read_text() + '\n[provision.apps.web]\nhost = "10.0.0.9"\n'
    made.write_text(text)
    ran = flightmode(capsys, "init", made.parent, "--renew", "--json")
    assert (ran.status, ran.error["code"]) == (73, "FM404")
    assert str(renewed) in ran.error["message"]


# ------------------------------------------------------------------------- another user


@contextmanager
def as_nobody() -> Iterator[None]:
    """Run as the user `nobody` if the test runs as root, because root ignores file permissions."""
    if os.geteuid() != 0:
        yield
        return
    os.seteuid(65534)
    try:
        yield
    finally:
        os.seteuid(0)


def test_certificates_that_one_may_not_see_are_not_taken_for_missing(capsys: Capsys) -> None:
    with tempfile.TemporaryDirectory() as top:
        home = Path(top) / "cluster"
        assert flightmode(capsys, "init", home).status == 0
        operator, toml = home / "operator", home / "flightmode.toml"
        for path in (Path(top), home):
            path.chmod(0o755)
        assert flightmode(capsys, "status", "--config", toml, "--tls", home).status == 66
        operator.chmod(0)
        with as_nobody():
            ran = flightmode(capsys, "status", "--config", toml, "--json")
        operator.chmod(0o700)
    assert (ran.status, ran.error["code"]) == (66, "FM411")
    assert f"no permission to read the certificates in {operator}" in ran.error["message"]
    assert ran.error["hint"] == f"sudo flightmode status --config {toml}"
