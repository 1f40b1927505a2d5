"""A new cluster that begins with a backup."""

import subprocess
from pathlib import Path

import pytest

from flightmode.config import parse
from flightmode.config.backup import Backup
from flightmode.config.storage import Kind
from flightmode.errors import RequestWrong
from flightmode.provision.from_backup import from_backup
from tests.unit.provision.test_plan import BARE, CONFIG, TEXT, done, planned, want


def test_the_backup_is_restored_on_the_first_node_before_its_postgres_can_start() -> None:
    plans = from_backup(CONFIG, [planned(name, BARE) for name in ("ams", "fra", "wit")], None)
    titles = {each.name: [step.title for step in each.steps] for each in plans}
    place = titles["ams"].index("restore the database from the backup")
    assert titles["ams"][place + 1] == "start flightmode-fence.service"
    assert any(title.startswith("install ") for title in titles["ams"][:place])
    assert not any("restore" in title for name in ("fra", "wit") for title in titles[name])


def test_a_cluster_that_runs_is_not_begun_again() -> None:
    with pytest.raises(RequestWrong, match="is already running"):
        from_backup(CONFIG, [planned("ams", done(want("ams")))], None)


def test_data_that_are_there_stay(tmp_path: Path) -> None:
    """A run that was interrupted after the restore continues with the restored data."""
    text = TEXT + f'\n[postgres]\ndata_dir = "{tmp_path}"\n' if "[postgres]" not in TEXT else TEXT
    config = parse(text, name="it")
    plans = from_backup(config, [planned("ams", BARE)], "2026-12-21T13:03:00+00:00")
    (step,) = (step for step in plans[0].steps if "restore" in step.title)
    assert "--at 2026-12-21T13:03:00+00:00" in step.command
    (tmp_path / "PG_VERSION").write_text("15")
    ran = subprocess.run(["sh", "-c", step.command], capture_output=True, text=True)
    assert (ran.returncode, "is kept" in ran.stdout) == (0, True)


def test_debian_12_is_told_that_it_has_no_sftp() -> None:
    backup = Backup(kind=Kind.SFTP, host="h", user="u", host_fingerprint="0" * 64)
    config = CONFIG.model_copy(update={"backup": backup})
    (problem,) = planned("ams", BARE, config).unfit
    assert "lacks SFTP" in problem
    assert planned("wit", BARE, config).unfit == ()
