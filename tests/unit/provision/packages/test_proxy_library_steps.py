"""Which plans build the proxy's library, and when."""

import pytest

from flightmode.provision.apt_upgrade import parse_outdated, plan_os_upgrade, render_outdated_script
from flightmode.provision.desired.desired_state import FENCE
from flightmode.provision.packages.block_automatic_restarts import render_post_apt_hook
from flightmode.provision.packages.proxy_library_steps import BUILD_LIBRARY, BUILDER, library_step, plan_library
from flightmode.provision.plan import FENCE_RESTART, TAKEOVER, HostPlan, proxy_takeover_step
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.rollout.host_restart_order import format_rolling_steps
from flightmode.provision.uninstall import plan_uninstall
from tests.unit.provision.plan_setup import BARE, RELEASE, done, want
from tests.unit.provision.postgres_check_setup import Node, config, plan_of


async def test_a_new_node_builds_it_after_its_packages_and_before_its_first_start() -> None:
    plan = await plan_of(config(), BARE, Node(has_library=False))
    packages = max(at for at, step in enumerate(plan.steps) if step.debian)
    assert packages < plan.step_titles.index(BUILD_LIBRARY) < plan.step_titles.index(f"start {FENCE}")


@pytest.mark.parametrize(("has_library", "titles"), [(True, []), (False, [BUILD_LIBRARY])])
async def test_a_repair_restarts_nothing(has_library: bool, titles: list[str]) -> None:
    plan = await plan_of(config(), done(want("ams", config())), Node(has_library=has_library))
    assert plan.step_titles == titles


@pytest.mark.parametrize("release", [None, NOTHING_NEW.name])
async def test_a_run_without_a_release_brings_no_sources(release: str | None) -> None:
    assert await plan_library(want("ams"), Node(has_library=False), release) == ()


@pytest.mark.parametrize(("name", "more"), [("wit", ""), ("web", ""), ("ams", "[proxy]\nserver_library = false\n")])
async def test_a_host_that_needs_none_builds_none(name: str, more: str) -> None:
    host = want(name, config(more=more))
    assert await plan_library(host, Node(has_library=False), RELEASE) == ()
    assert BUILDER not in render_post_apt_hook(host) + render_outdated_script(host)


def test_the_primary_builds_it_before_any_proxy_is_replaced_and_needs_no_switchover() -> None:
    plans = [HostPlan("wit", (), (proxy_takeover_step(),)), HostPlan("ams", (), (library_step(want("ams")),))]
    assert format_rolling_steps(plans, "ams") == [f"ams: {BUILD_LIBRARY}", f"wit: {TAKEOVER}"]


def test_a_system_upgrade_repeats_a_failed_rebuild_before_the_restart() -> None:
    found = parse_outdated(f"stale {FENCE}\nlibrary\nend\n")
    assert found is not None
    assert plan_os_upgrade(config(), want("ams"), found).step_titles == [f"{BUILD_LIBRARY} 15", FENCE_RESTART]


def test_destroy_removes_it_from_a_configured_directory_too() -> None:
    steps = plan_uninstall(want("ams", config(more='bin_dir = "/opt/pg-debian12/bin"\n'))).steps
    assert any(f"{BUILDER} remove /opt/pg-debian12/bin" in step.command for step in steps)
