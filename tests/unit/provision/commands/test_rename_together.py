"""Kills the real shell after each step of a change of files, and then does what the next boot would."""

import itertools
import os
import shlex
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from flightmode.provision.commands.rename_together import FINISH_RENAMES, locate_draft, render_renames
from flightmode.provision.desired.desired_state import UNITS

STEPS = ("mkdir", "ln", "mv", "rm", "sync")


class CutHost:
    """A directory with old files, their drafts, and a place for units."""

    def __init__(self, root: Path) -> None:
        self.units = root / "units"
        self.files = [root / "tls/node.crt", root / "tls/node.key", root / "files/it's 100% $HOME"]
        self.units.mkdir(parents=True)
        for each in self.files:
            each.parent.mkdir(exist_ok=True)
            each.write_text("old")
            Path(locate_draft(str(each))).write_text("new")

    def run(self, script: str, steps: int) -> list[str]:
        """Kill the script after so many steps, and return those that it took."""
        log = self.units.with_name("steps")
        log.write_text("")
        count = f'|| return; echo "$*" >> {log}; [ "$(wc -l < {log})" != {steps} ] || kill -9 0'
        counted = f'step() {{ command "$@" {count}; }}\n' + "".join(f'{x}() {{ step {x} "$@"; }}\n' for x in STEPS)
        done = subprocess.run(["sh", "-c", counted + script], start_new_session=True, check=False)
        assert done.returncode in (0, -signal.SIGKILL)
        return log.read_text().splitlines()

    def change(self, steps: int = 0) -> list[str]:
        return self.run(render_renames([*map(str, self.files)]).replace(UNITS, str(self.units)), steps)

    def boot(self, steps: int = 0) -> list[str]:
        for unit in filter(Path.exists, self.units.glob("sysinit.target.wants/*")):
            line = unit.read_text().partition("ExecStart=")[2]
            return self.run(shlex.split(line)[2].replace("%%", "%").replace("$$", "$"), steps)
        return []

    def read(self) -> list[str]:
        return [each.read_text() for each in self.files]


def cut_after_first_rename(root: Path) -> CutHost:
    host = CutHost(root)
    host.change(7)
    assert host.read() == ["new", "old", "old"]
    return host


@pytest.mark.slow
def test_a_boot_after_any_step_has_all_old_or_all_new_files(tmp_path: Path) -> None:
    for steps in itertools.count(1):
        host = CutHost(tmp_path / str(steps))
        if len(host.change(steps)) < steps:
            break
        host.boot()
        assert len(set(host.read())) == 1
        assert host.boot() == []
    assert set(host.read()) == {"new"}
    assert [*host.units.parent.rglob("*flightmode*")] == []


@pytest.mark.slow
@pytest.mark.parametrize("steps", range(1, 7))
def test_the_boot_may_be_cut_too(tmp_path: Path, steps: int) -> None:
    host = cut_after_first_rename(tmp_path)
    assert len(host.boot(steps)) == steps
    host.boot()
    assert set(host.read()) == {"new"}
    assert [*tmp_path.rglob("*flightmode*")] == []


def test_the_unit_is_on_the_disk_for_as_long_as_the_renames_are_not(tmp_path: Path) -> None:
    steps = CutHost(tmp_path).change()
    assert " ".join(each.split()[0] for each in steps) == "mkdir ln sync sync mv sync mv mv mv sync rm sync"
    assert steps[-3] == f"sync {tmp_path}/tls {tmp_path}/files"


@pytest.mark.parametrize("name", ["node.key", locate_draft("node.key")])
def test_a_unit_that_a_later_command_has_overtaken_renames_nothing(tmp_path: Path, name: str) -> None:
    host, later = cut_after_first_rename(tmp_path), tmp_path / "tls" / name
    later.write_text("later")
    os.utime(later, (0, later.stat().st_mtime + 1))
    before = host.read()
    host.boot()
    assert (host.read(), host.boot()) == (before, [])


def test_a_boot_follows_no_link_and_takes_no_other_draft(tmp_path: Path) -> None:
    host = CutHost(tmp_path)
    (tmp_path / "closed").mkdir()
    host.files[1].unlink()
    host.files[1].symlink_to(tmp_path / "closed")
    (tmp_path / "tls" / locate_draft("other")).touch()
    host.change(7)
    host.boot()
    assert set(host.read()) == {"new"}
    assert [*tmp_path.glob("closed/*"), *tmp_path.glob("tls/other")] == []


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="needs systemd-analyze")
def test_systemd_puts_the_unit_before_all_ordinary_services(tmp_path: Path) -> None:
    more = {"SYSTEMD_UNIT_PATH": f"{cut_after_first_rename(tmp_path).units}:", "SYSTEMD_LOG_LEVEL": "debug"}
    argv = ["systemd-analyze", "verify", "--man=no", "sysinit.target"]
    done = subprocess.run(argv, env=os.environ | more, capture_output=True, text=True, check=True)
    assert "Installed new job flightmode-renames.service/start" in done.stderr
    assert "After: flightmode-renames.service" in done.stdout
    assert "ordering cycle" not in done.stderr


def test_the_next_command_finishes_the_renames_without_a_boot(tmp_path: Path) -> None:
    host = cut_after_first_rename(tmp_path)
    for _ in range(2):
        host.run(FINISH_RENAMES.replace(UNITS, str(host.units)), 0)
        assert set(host.read()) == {"new"}
        assert [*tmp_path.rglob("*flightmode*")] == []
