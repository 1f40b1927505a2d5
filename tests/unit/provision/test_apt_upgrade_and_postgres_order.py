"""Tests the plan for a host's package upgrades, and the order of PostgreSQL restarts."""

import pytest

from flightmode.errors import RequestWrong
from flightmode.provision.apt_upgrade import OutdatedSoftware, parse_outdated, plan_os_upgrade
from flightmode.provision.rollout.postgres_restart_order import (
    PostgresRestart,
    RestartAction,
    must_primary_go_first,
    order_restarts,
)
from tests.unit.provision.plan_setup import CONFIG, want

YOUNG = OutdatedSoftware((), frozenset(), reboot=False)
FENCE = "flightmode-fence.service"


def titles(name: str, age: OutdatedSoftware) -> list[str]:
    return [step.title for step in plan_os_upgrade(CONFIG, want(name), age).steps]


def test_the_answer_of_a_host_is_read_and_one_that_was_cut_off_is_none() -> None:
    told = (
        "The following packages will be upgraded:\n  bash libc6\n"
        "Inst libc6 [2.36-9] (2.36-9+deb12u7 Debian-Security:12/stable-security [amd64])\n"
        "Inst bash [5.2.15-2+b8] (5.2.15-2+b13 Debian:12.15/oldstable [amd64])\n"
        "Conf bash (5.2.15-2+b13 Debian:12.15/oldstable [amd64])\n"
        "stale flightmode-agent.service\nreboot\nend\n"
    )
    stale = frozenset({"flightmode-agent.service"})
    assert parse_outdated(told) == OutdatedSoftware(("bash", "libc6"), stale, reboot=True, security=1)
    assert parse_outdated("end\n") == YOUNG
    assert parse_outdated("Inst bash\n") is None
    assert parse_outdated("") is None


def test_nothing_is_done_to_a_host_with_nothing_old() -> None:
    assert titles("ams", YOUNG) == []


def test_packages_come_before_what_they_make_old() -> None:
    age = OutdatedSoftware(("postgresql-15",), frozenset({FENCE}), reboot=True)
    assert titles("ams", age) == ["upgrade postgresql-15"]


def test_a_reboot_restarts_everything_at_once() -> None:
    (step,) = plan_os_upgrade(CONFIG, want("ams"), OutdatedSoftware((), frozenset({FENCE}), reboot=True)).steps
    assert step.reboots
    assert "systemctl reboot" in step.command


def test_an_applications_machine_is_never_rebooted() -> None:
    stale = frozenset({"flightmode-proxy.service"})
    (step,) = plan_os_upgrade(CONFIG, want("web"), OutdatedSoftware((), stale, reboot=True)).steps
    assert not step.reboots
    assert "systemctl reload flightmode-proxy" in step.command


def test_what_runs_old_files_restarts_in_the_order_of_a_boot_and_is_waited_for() -> None:
    units = frozenset({"flightmode-agent.service", FENCE, "flightmode-etcd.service"})
    assert titles("fra", OutdatedSoftware((), units, reboot=False)) == [
        "restart flightmode-etcd.service",
        "restart PostgreSQL under a new fence",
        "restart flightmode-agent.service",
    ]
    fence = plan_os_upgrade(CONFIG, want("fra"), OutdatedSoftware((), units, reboot=False)).steps[1]
    assert "SELECT 1" in fence.command


def test_no_package_is_ever_removed_by_an_upgrade() -> None:
    (step,) = plan_os_upgrade(CONFIG, want("ams"), OutdatedSoftware(("bash",), frozenset(), reboot=False)).steps
    assert " upgrade --with-new-pkgs " in step.command
    assert "dist-upgrade" not in step.command
    assert "dpkg --configure -a" in step.command


def test_a_setting_that_grows_is_on_the_standbys_before_anybody_leads_with_it() -> None:
    waiting = {"ams": ("max_connections",), "fra": ("max_connections",)}
    assert not must_primary_go_first({"max_connections": 1})
    assert order_restarts(waiting, "ams", primary_first=False) == [
        PostgresRestart(RestartAction.RESTART, "fra"),
        PostgresRestart(RestartAction.SWITCH_OVER, "ams"),
    ]


def test_a_setting_that_shrinks_is_on_the_primary_first_which_stays_where_it_is() -> None:
    waiting = {"ams": ("max_connections",), "fra": ("max_connections",)}
    assert must_primary_go_first({"max_connections": -1, "max_wal_senders": 0})
    assert order_restarts(waiting, "fra", primary_first=True) == [
        PostgresRestart(RestartAction.RESTART, "fra"),
        PostgresRestart(RestartAction.RESTART, "ams"),
    ]


def test_one_that_grows_while_another_shrinks_is_refused_by_name() -> None:
    with pytest.raises(RequestWrong, match="max_connections would grow and max_wal_senders shrink"):
        must_primary_go_first({"max_connections": 1, "max_wal_senders": -1})


def test_only_who_waits_is_restarted() -> None:
    assert order_restarts({"ams": (), "fra": ()}, "ams", primary_first=False) == []
    assert order_restarts({"ams": (), "fra": ("shared_buffers",)}, "ams", primary_first=False) == [
        PostgresRestart(RestartAction.RESTART, "fra")
    ]
    assert order_restarts({"ams": ("shared_buffers",), "fra": ()}, "ams", primary_first=False) == [
        PostgresRestart(RestartAction.SWITCH_OVER, "ams")
    ]
