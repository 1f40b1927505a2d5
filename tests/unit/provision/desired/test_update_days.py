"""Each machine has its own time for automatic updates."""

import os
import re
import shlex
import shutil
import subprocess
from datetime import datetime, timedelta
from itertools import pairwise
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.provision.desired.desired_state import UNITS
from flightmode.provision.desired.update_days import UPDATE_CONDITION, UPDATE_TIMER, build_update_day_files
from flightmode.provision.uninstall import plan_uninstall
from tests.unit.config.parsing_setup import GOOD
from tests.unit.provision.automatic_updates_setup import content, output
from tests.unit.provision.plan_setup import want


def test_the_condition_names_the_timer_s_day_and_hour() -> None:
    assert "grep -qx 2-06'" in content("fra", UPDATE_CONDITION)


def test_each_machine_has_its_own_day_until_it_is_uninstalled() -> None:
    for name, day in {"ams": "Mon", "fra": "Tue", "wit": "Wed", "web": "Thu"}.items():
        lines = content(name, UPDATE_TIMER).splitlines()
        assert {"OnCalendar=", f"OnCalendar={day} 06:05 UTC", "Persistent=false"} <= set(lines)
        removal = " ".join(step.command for step in plan_uninstall(want(name)).steps)
        assert {UPDATE_TIMER, UPDATE_CONDITION} <= set(removal.split())


@pytest.mark.slow
def test_sixteen_machines_in_three_time_zones_update_apart_and_never_late() -> None:
    config = parse_config(GOOD + "".join(f'\n[provision.apps.w{n}]\nhost = "10.1.0.{n + 1}"' for n in range(13)))
    times = []
    for number, name in enumerate([*config.nodes, *config.provision.apps]):
        zone = f"TZ={('Asia/Tokyo', 'America/Los_Angeles', 'Europe/Berlin')[number % 3]}"
        text = "".join(each.content.decode() for each in build_update_day_files(config, name))
        settings = dict(re.findall(r"(?m)^(\w+)=(.*)", text))
        said = output("env", zone, "systemd-analyze", "calendar", "--base-time=@1800000000", settings["OnCalendar"])
        times.append(at := datetime.fromisoformat(re.findall(r"\(in UTC\): \w+ (.*) UTC", said)[0]))
        for late_h, status in ((0, 0), (1, 1), (24, 1)):
            then = f'date -d "{at + timedelta(hours=late_h)} UTC"'
            argv = shlex.split(settings["ExecCondition"].replace("%%", "%").replace("date", then))
            assert subprocess.run(["env", zone, *argv]).returncode == status
    assert len({each.date() for each in times[:7]}) == 7
    assert min(b - a for a, b in pairwise(sorted(times))) >= timedelta(hours=2)


@pytest.mark.slow
def test_systemd_merges_the_drop_ins_into_apts_own_units(tmp_path: Path) -> None:
    units = [shutil.copy(f"/lib/systemd/system/apt-daily-upgrade.{kind}", tmp_path) for kind in ("timer", "service")]
    for path in (UPDATE_TIMER, UPDATE_CONDITION):
        (copy := tmp_path / Path(path).relative_to(UNITS)).parent.mkdir()
        copy.write_text(content("fra", path))
    argv = ["systemd-analyze", "verify", "--man=no", *units]
    done = subprocess.run(argv, capture_output=True, text=True, env=os.environ | {"SYSTEMD_LOG_LEVEL": "debug"})
    assert done.returncode == 0
    assert not re.search(r"zz-flightmode.conf:\d", done.stderr)
    assert re.findall(r"OnCalendar: (.*)", done.stdout) == ["Tue *-*-* 06:05:00 UTC"]
    assert "Persistent: no" in done.stdout
    assert "date -u +%u-%H | grep -qx 2-06" in done.stdout
