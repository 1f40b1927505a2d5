"""A security update counts only if the machine's weekly turn will not install it."""

import asyncio
import os
import shlex
import subprocess
import time
from pathlib import Path

import pytest

from flightmode.machine.debian_load_and_updates import PATH, DebianMachine
from flightmode.machine.update_turn import LEFT_BEHIND, TIMER_DROP_IN, count_waiting_updates
from flightmode.provision.desired.update_days import UPDATE_CONDITION
from tests.apt import Apt
from tests.unit.provision.automatic_updates_setup import content

ENABLED = "timers.target.wants/apt-daily-upgrade.timer"
FIX = "Inst {} [1] (2 Debian-Security:12/stable-security [all])\n"
CURL = FIX.format("curl")


@pytest.fixture
def units(tmp_path: Path) -> Path:
    for each in (TIMER_DROP_IN, ENABLED):
        (tmp_path / each).parent.mkdir()
    (tmp_path / TIMER_DROP_IN).touch()
    (tmp_path / ENABLED).symlink_to("/lib/systemd/system/apt-daily-upgrade.timer")
    return tmp_path


def test_no_turn_is_awaited_for_a_kernel_or_postgres_or_what_the_last_one_left(units: Path) -> None:
    (units / Path(LEFT_BEHIND).name).write_text(FIX.format("sudo"))
    names = ("curl", "sudo", "linux-image-amd64", "postgresql-15")
    assert [count_waiting_updates(FIX.format(each), units, units) for each in names] == [1, 0, 0, 0]


@pytest.mark.parametrize("stamp", [TIMER_DROP_IN, Path(LEFT_BEHIND).name])
def test_nothing_waits_for_an_overdue_turn(units: Path, stamp: str) -> None:
    (units / stamp).touch()
    for days, waiting in ((7, 1), (7.2, 0), (-1, 0)):
        os.utime(units / stamp, (0, time.time() - days * 86400))
        assert count_waiting_updates(CURL, units, units) == waiting


def test_nothing_waits_for_a_masked_or_disabled_timer(units: Path) -> None:
    (mask := units / "apt-daily-upgrade.timer").symlink_to("/dev/null")
    assert count_waiting_updates(CURL, units, units) == 0
    mask.unlink()
    (units / ENABLED).unlink()
    assert count_waiting_updates(CURL, units, units) == 0


@pytest.mark.slow
async def test_with_real_apt_an_update_counts_once_its_turn_has_left_it(
    units: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Apt(units) as apt:
        monkeypatch.setenv("APT_CONFIG", str(apt.config))
        machine = DebianMachine(units, f"{units}:{PATH}", units=units)
        (units / "unattended-upgrade").touch(0o755)
        apt.offer("1.1")
        assert (await machine.check_pending_updates()).updates == 1
        (units / "etc/apt.conf.d/20auto-upgrades").write_text('APT::Periodic::Unattended-Upgrade "1";')
        assert (await machine.check_pending_updates()).updates == 0
        (units / "state/periodic").mkdir()
        after_turn = content("ams", UPDATE_CONDITION).partition("ExecStartPost=-")[2]
        # systemd reads `$$` as one dollar sign.
        argv = shlex.split(after_turn.replace("/var/lib/apt", f"{units}/state").replace("$$", "$"))
        await asyncio.to_thread(subprocess.run, argv, check=True)
        assert (await machine.check_pending_updates()).updates == 1
