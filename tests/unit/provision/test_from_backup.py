"""A new cluster that begins with a backup."""

import subprocess
from pathlib import Path

import pytest

from flightmode.cli.commands import provision as command
from flightmode.config import parse_config
from flightmode.config.backup import Backup, BackupStorageKind
from flightmode.errors import RequestWrong
from flightmode.model.hosts.provision_progress import ProvisionProgress
from flightmode.provision.desired.systemd_units import PROGRAM
from flightmode.provision.plan_cluster_from_backup import (
    BackupStartPoint,
    add_restore_to_plans,
    extract_restore_output,
    restore_step,
)
from tests.unit.commands import flightmode
from tests.unit.provision.plan_setup import BARE, CONFIG, TEXT, done, planned, want

NEWEST = BackupStartPoint(None)


def test_the_backup_is_restored_on_the_first_node_before_its_postgres_can_start() -> None:
    plans = add_restore_to_plans(CONFIG, [planned(name, BARE) for name in ("ams", "fra", "wit")], NEWEST)
    titles = {each.name: [step.title for step in each.steps] for each in plans}
    place = titles["ams"].index("restore the database from the backup")
    assert titles["ams"][place + 1] == "start flightmode-fence.service"
    assert any(title.startswith("install ") for title in titles["ams"][:place])
    assert not any("restore" in title for name in ("fra", "wit") for title in titles[name])


def test_a_cluster_that_runs_is_not_begun_again() -> None:
    with pytest.raises(RequestWrong, match="is already running"):
        add_restore_to_plans(CONFIG, [planned("ams", done(want("ams")))], NEWEST)


def test_data_that_are_there_stay(tmp_path: Path) -> None:
    """A run that was interrupted after the restore continues with the restored data."""
    text = TEXT + f'\n[postgres]\ndata_dir = "{tmp_path}"\n' if "[postgres]" not in TEXT else TEXT
    config = parse_config(text, name="it")
    plans = add_restore_to_plans(config, [planned("ams", BARE)], BackupStartPoint("2026-12-21T13:03:00+00:00"))
    (step,) = (step for step in plans[0].steps if "restore" in step.title)
    assert "--at 2026-12-21T13:03:00+00:00" in step.command
    (tmp_path / "PG_VERSION").write_text("15")
    ran = subprocess.run(["sh", "-c", step.command], capture_output=True, text=True)
    assert (ran.returncode, "is kept" in ran.stdout) == (0, True)


@pytest.mark.parametrize(
    ("files", "restores"),
    [
        ((), True),
        (("PG_VERSION", "flightmode.ancestry"), True),
        (("PG_VERSION", "flightmode.ancestry", "postmaster.opts"), False),
    ],
    ids=["empty", "restored and never started", "in use"],
)
def test_the_restore_gets_the_options_and_the_zone_and_its_status_counts(
    tmp_path: Path, files: tuple[str, ...], restores: bool
) -> None:
    config = parse_config(f'{TEXT}\n[postgres]\ndata_dir = "{tmp_path}"\n', name="it")
    program = tmp_path / "program"
    program.write_text('echo "$TZ"; printf "%s\\n" "$@"; exit 66')
    for name in files:
        (tmp_path / name).touch()
    step = restore_step(config, "ams", BackupStartPoint(None, "it's; odd", "Asia/Tokyo"))
    command = step.command.replace(PROGRAM, f"sh {program}")
    ran = subprocess.run(["sh", "-c", command], capture_output=True, text=True)
    if restores:
        words = ["restore", "--as-database", "--node", "ams", "--backups-of", "it's; odd"]
        assert (ran.returncode, ran.stdout.splitlines()) == (66, ["Asia/Tokyo", *words])
    else:
        assert (ran.returncode, "nothing was restored" in ran.stdout) == (0, True)


def test_what_the_restore_said_is_repeated_at_the_end() -> None:
    title = restore_step(CONFIG, "ams", NEWEST).title
    heard = [ProvisionProgress("ams", 1, 2, each, ended=True, said=f"{each}\nmore") for each in ("x", title)]
    assert extract_restore_output(heard) == [title, "more"]


def test_debian_12_is_told_that_it_has_no_sftp() -> None:
    backup = Backup(kind=BackupStorageKind.SFTP, host="h", user="u", host_fingerprint="0" * 64)
    config = CONFIG.model_copy(update={"backup": backup})
    (problem,) = planned("ams", BARE, config).unfit
    assert "lacks SFTP" in problem
    assert planned("wit", BARE, config).unfit == ()


@pytest.mark.parametrize(
    "steers",
    [
        '[entry.dns]\nprovider = "cloudflare"\nzones = ["example.org"]\n',
        '[entry.floating]\naddress = "203.0.113.9"\nhook = "hetzner"\n',
        "",
    ],
)
def test_a_copy_of_production_takes_its_customers_only_on_request(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, steers: str
) -> None:
    async def bring(*_: object, **__: object) -> bool:
        return False

    monkeypatch.setattr(command, "bring", bring)
    monkeypatch.setattr(command, "require_backups_configured", lambda _: None)
    toml = tmp_path / "flightmode.toml"
    toml.write_text(f'{TEXT}[entry]\ndomains = ["example.org"]\ncertificate = "own"\n{steers}')
    words = ("provision", "--from-backup", "--config", toml)
    ran = flightmode(capsys, *words)
    assert (ran.status, "--take-web-traffic" in ran.err) == ((64, True) if steers else (0, False))
    assert flightmode(capsys, *words, "--take-web-traffic").status == 0
