"""`init` sets up backups, and takes the bucket's key from no argument."""

import os
import pty
import re
import select
import shlex
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.backups.pgbackrest.settings import KEY, KEY_ID, PASSPHRASE
from flightmode.cli.backup_key_dialog import ask_for_backup_key
from flightmode.errors import BundleMissing
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.provision.host_file_bundle import load_host_bundle
from tests.unit.commands import flightmode
from tests.wait import WAIT_S

Capsys = pytest.CaptureFixture[str]
README = Path(__file__).parents[3] / "README.md"
STORAGE = ("--backup-bucket", "s3://my-backups", "--backup-endpoint", "https://s3.example.org/")


def read_options_of_readme() -> list[str]:
    """Return the words of its `init` command, without the project."""
    (command,) = re.findall(r"(?m)^flightmode (init .*)", README.read_text().replace("\\\n", ""))
    return shlex.split(command.replace("--app shop", ""))


def read_until(terminal: int, words: str) -> str:
    shown = ""
    while words not in shown:
        assert select.select([terminal], [], [], WAIT_S)[0], shown
        shown += os.read(terminal, 4096).decode()
    return shown


@pytest.mark.slow
def test_the_command_of_the_readme_asks_for_the_key_and_leads_to_backups(tmp_path: Path) -> None:
    terminal, of_command = pty.openpty()
    argv = [sys.executable, "-m", "flightmode.cli.main", *read_options_of_readme()]
    with subprocess.Popen(
        argv, cwd=tmp_path, start_new_session=True, stdin=of_command, stdout=of_command, stderr=of_command
    ) as process:
        try:
            shown = read_until(terminal, "access key")
            os.write(terminal, b"the-id\n")
            shown += read_until(terminal, "Secret of")
            os.write(terminal, b" the-secret \n")
            shown += read_until(terminal, "flightmode preflight")
            assert process.wait(WAIT_S) == 0
        finally:
            process.kill()
            os.close(terminal)
            os.close(of_command)
    toml = tmp_path / "cluster" / "flightmode.toml"
    assert "the-secret" not in shown + toml.read_text()
    config = load_cluster_dir(toml).config
    assert (config.backup.kind, config.backup.bucket, config.backup.region) == ("s3", "my-backups", "eu-central-1")
    files = load_host_bundle(config, toml, "ams").files
    assert (files[f"secrets/{KEY_ID}"], files[f"secrets/{KEY}"]) == (b"the-id\n", b"the-secret\n")
    assert f"secrets/{PASSPHRASE}" in files


def test_a_typed_key_is_private_and_an_empty_answer_saves_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", Mock(isatty=lambda: True))
    monkeypatch.setattr("getpass.getpass", Mock(side_effect=["the-id", " "]))
    ask_for_backup_key([tmp_path / KEY_ID, tmp_path / KEY])
    assert (tmp_path / KEY_ID).stat().st_mode & 0o777 == 0o600
    assert not (tmp_path / KEY).exists()


def test_without_a_terminal_the_files_of_the_key_are_the_next_step(tmp_path: Path, capsys: Capsys) -> None:
    step, *_ = flightmode(capsys, "init", tmp_path, *STORAGE, "--json").json["next"]
    assert f"{tmp_path}/secrets/{KEY_ID} and {tmp_path}/secrets/{KEY}" in step
    toml = tmp_path / "flightmode.toml"
    assert 'bucket = "my-backups"\nendpoint = "s3.example.org"' in toml.read_text()
    with pytest.raises(BundleMissing, match=KEY_ID):
        load_host_bundle(load_cluster_dir(toml).config, toml, "ams")


@pytest.mark.slow
def test_a_cluster_may_want_no_backups(tmp_path: Path, capsys: Capsys) -> None:
    steps = flightmode(capsys, "init", tmp_path, "--no-backups", "--json").json["next"]
    assert "backup" not in "".join(steps).replace(str(tmp_path), "")
    assert not load_cluster_dir(tmp_path / "flightmode.toml").config.backup.required


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (("--backup-bucket", "my-backups"), "--backup-endpoint"),
        (("--backup-region", "eu-central-1"), "--backup-bucket"),
        ((*STORAGE, "--no-backups"), "either --no-backups"),
        (("--backup-bucket", "my-backups", "--backup-endpoint", "https://id:hunter2@s3.example.org"), "no login"),
    ],
)
def test_wrong_options_write_nothing(options: tuple[str, ...], words: str, tmp_path: Path, capsys: Capsys) -> None:
    ran = flightmode(capsys, "init", tmp_path / "cluster", *options)
    assert ran.status != 0
    assert words in " ".join(ran.err.split())
    assert "hunter2" not in ran.err
    assert not (tmp_path / "cluster").exists()
