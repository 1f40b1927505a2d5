"""Tests the settings that follow the machine: its memory, and NAT."""

from dataclasses import replace

import pytest

from flightmode.model.cluster.failover_readiness_results import CHOSEN_PER_MACHINE
from flightmode.postgres.health.promotion_readiness import setting_digests
from flightmode.postgres.memory_settings import settings_for_memory
from tests.unit.postgres.memory_settings_setup import rendered
from tests.unit.postgres.sample_node import CONFIG


@pytest.mark.parametrize(
    ("memory_mb", "cache", "maintenance"),
    [(960, "480MB", "30MB"), (8192, "4096MB", "256MB"), (131072, "65536MB", "1024MB")],
)
def test_defaults_follow_the_memory(memory_mb: int, cache: str, maintenance: str) -> None:
    found = rendered(replace(CONFIG, memory_mb=memory_mb))
    assert (found["effective_cache_size"], found["maintenance_work_mem"]) == (cache, maintenance)


def test_the_users_value_wins() -> None:
    config = replace(CONFIG, memory_mb=960, parameters=(("maintenance_work_mem", "2GB"),))
    assert rendered(config)["maintenance_work_mem"] == "2GB"


def test_only_behind_nat_it_listens_everywhere() -> None:
    assert rendered(replace(CONFIG, behind_nat=True))["listen_addresses"] == "*"
    assert rendered(CONFIG)["listen_addresses"] == CONFIG.host


def test_nodes_of_different_sizes_and_an_older_release_report_the_same_settings() -> None:
    configs = (replace(CONFIG, memory_mb=each) for each in (3911, 3820, None))
    assert len({setting_digests(each, rendered(each).items()) for each in configs}) == 1
    # Memory that is added while the agent runs gives a value that is not its default.
    assert settings_for_memory(1024).keys() <= CHOSEN_PER_MACHINE
