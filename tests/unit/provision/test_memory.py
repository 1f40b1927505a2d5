"""Tests which machines have too little memory, and what protects PostgreSQL's."""

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.config.derived.derived_values import postgres_parameters
from flightmode.machine.total_memory import memory_mb
from flightmode.postgres.system.memory_limit import compute_limit_bytes
from flightmode.provision.desired import memory_requirements
from flightmode.provision.desired.desired_state import KERNEL
from flightmode.provision.facts_with_parts import parse_facts, render_facts_script
from flightmode.provision.plan import plan_host_steps
from flightmode.provision.steps.plan_memory_protection import END_STRICT_MODE, KEPT_RATIO
from tests.unit.provision.plan_setup import BARE, CONFIG, NOW_S, RELEASE, TEXT, done, want


@pytest.mark.parametrize(
    ("name", "reported_mb", "fits"),
    [("ams", 850, True), ("ams", 750, False), ("wit", 410, True), ("wit", 380, False)],
)
def test_a_new_machine_needs_the_size_of_its_kind(name: str, reported_mb: int, fits: bool) -> None:
    unfit = plan_host_steps(CONFIG, want(name), replace(BARE, memory_mb=reported_mb), RELEASE, NOW_S).unfit
    assert [f"has {reported_mb} MB of memory" in each for each in unfit] == [True] * (not fits)


def test_a_small_machine_that_serves_does_not_block_a_run() -> None:
    facts = replace(done(want("ams")), memory_mb=500)
    assert plan_host_steps(CONFIG, want("ams"), facts, RELEASE, NOW_S).unfit == ()


def test_provision_and_the_agent_read_the_same_memory() -> None:
    assert memory_requirements.SCRIPT in render_facts_script(want("wit"))
    facts = parse_facts(subprocess.check_output(["sh", "-c", f"{memory_requirements.SCRIPT}; echo end"], text=True))
    assert facts is not None
    assert facts.memory_mb is not None
    assert facts.memory_mb == memory_mb()


@pytest.mark.parametrize(
    ("total_mb", "parameter", "limit_mb"),
    [
        (960, "", 180),
        (500, "", 160),
        (64400, "autovacuum_work_mem = -1", 31900),
        (2000, 'Maintenance_Work_Mem = "0.5 GB"', 1024),
        (960, "work_mem = 204800", 400),
    ],
)
def test_the_limit_follows_the_machine_and_the_settings(total_mb: int, parameter: str, limit_mb: int) -> None:
    config = parse_config(f"{TEXT}[postgres.parameters]\n{parameter}\n", name="it")
    assert compute_limit_bytes(total_mb, postgres_parameters(config)) == limit_mb << 20


def test_strict_mode_ends_before_the_file_that_shows_it_is_replaced() -> None:
    facts = replace(BARE, kernel={memory_requirements.OVERCOMMIT: "2"})
    titles = [each.title for each in plan_host_steps(CONFIG, want("ams"), facts, RELEASE, NOW_S).steps]
    assert titles.index("take back Flightmode's vm.overcommit_memory = 2") < titles.index(f"write {KERNEL}")


@pytest.mark.parametrize(
    ("of_owner", "live", "sets", "keeps_ratio"),
    [
        ("#vm.overcommit_memory = 2", 2, "0", False),
        ("", 1, "", False),
        ("vm/overcommit_memory=1", 2, "1", False),
        (" -vm.overcommit_memory = 2", 2, "", True),
    ],
)
def test_the_owner_s_mode_stays(tmp_path: Path, of_owner: str, live: int, sets: str, keeps_ratio: bool) -> None:
    (ours := tmp_path / "ours").write_text("vm.overcommit_memory = 2\nvm.overcommit_ratio = 95\n")
    listing = f"# /etc/sysctl.d/30-own.conf\n{of_owner}\n\n# {ours}\n{ours.read_text()}"
    script = END_STRICT_MODE.replace(KERNEL, str(ours)).replace(KEPT_RATIO, f"{tmp_path}/ratio")
    script = script.replace("/lib/systemd/systemd-sysctl", "list").replace("/proc", str(tmp_path))
    programs = f"""list() {{ cat; }}; sysctl() {{ [ "$1" = -n ] && echo {live} || echo "${{2#*=}}"; }}\n"""
    assert subprocess.check_output(["sh", "-c", programs + script], input=listing, text=True).strip() == sets
    assert [each.read_text() for each in tmp_path.glob("ratio")] == ["vm.overcommit_ratio = 95\n"] * keeps_ratio
