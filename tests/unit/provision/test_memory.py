"""Tests which machines have too little memory, and what protects PostgreSQL's."""

import subprocess
from dataclasses import replace

import pytest

from flightmode.config import parse_config
from flightmode.config.derived.derived_values import postgres_parameters
from flightmode.machine.total_memory import memory_mb
from flightmode.postgres.system.memory_limit import compute_limit_bytes
from flightmode.provision.desired import memory_requirements
from flightmode.provision.facts_with_parts import parse_facts, render_facts_script
from flightmode.provision.plan import plan_host_steps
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
