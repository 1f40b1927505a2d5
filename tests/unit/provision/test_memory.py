"""Tests which machines have too little memory."""

import subprocess
from dataclasses import replace

import pytest

from flightmode.machine.total_memory import memory_mb
from flightmode.provision import memory_requirements
from flightmode.provision.desired_state import KERNEL, MEMORY_FITS
from flightmode.provision.host_facts import parse_facts, render_facts_script
from flightmode.provision.plan import plan_host_steps
from tests.unit.provision.test_plan import BARE, CONFIG, NOW_S, RELEASE, done, want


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


@pytest.mark.parametrize(("reported_mb", "mode"), [(960, "0"), (1900, "2"), (None, "2")])
def test_only_a_small_database_node_may_overcommit(reported_mb: int | None, mode: str) -> None:
    facts = replace(BARE, memory_mb=reported_mb, kernel={memory_requirements.OVERCOMMIT: "1"})
    steps = {each.title: each for each in plan_host_steps(CONFIG, want("ams"), facts, RELEASE, NOW_S).steps}
    assert f"{memory_requirements.OVERCOMMIT} = {mode}" in steps[f"write {KERNEL}"].files[0].content.decode()
    applies = steps["apply the kernel settings"].command
    assert applies.endswith(f"sysctl -q {memory_requirements.OVERCOMMIT}={mode}")
    assert (MEMORY_FITS in applies) is (f"check that {KERNEL} is valid" in steps) is (mode == "2")
