"""`provision` offers updates only where nothing serves yet."""

import os
import subprocess
from pathlib import Path

import pytest

from flightmode.model.hosts.host_process_releases import CURRENT
from flightmode.operations.rollout.initial_os_updates import IS_FRESH, describe_pending_updates, list_fresh_candidates
from flightmode.provision.apt_upgrade import OutdatedSoftware
from tests.unit.provision.plan_setup import want


@pytest.mark.parametrize(
    ("installed", "runs", "is_fresh"),
    [(False, "sshd", True), (True, "sshd", False), (False, "postgres", False)],
)
def test_a_machine_with_flightmode_or_postgres_is_not_fresh(
    tmp_path: Path, installed: bool, runs: str, is_fresh: bool
) -> None:
    (tmp_path / "7").mkdir()
    (tmp_path / "7" / "comm").write_text(f"{runs}\n")
    if installed:
        (tmp_path / "current").symlink_to("a-release")
    script = IS_FRESH.replace(CURRENT, f"{tmp_path}/current").replace("/proc", str(tmp_path))
    assert (subprocess.run(["sh", "-c", script], env={"PATH": os.defpath}).returncode == 0) == is_fresh


def test_an_applications_machine_is_never_fresh() -> None:
    hosts = [want("ams"), want("wit"), want("web")]
    found = list_fresh_candidates(hosts, {want("web").host, want("wit").host})
    assert [(each.name, each.units) for each in found] == [("ams", ())]


def test_the_question_names_what_each_machine_lacks() -> None:
    ages = {
        "ams": OutdatedSoftware((), frozenset(), False, 32),
        "wit": OutdatedSoftware((), frozenset(), True),
    }
    assert describe_pending_updates(ages) == "ams is missing 32 security updates; wit needs a reboot"
