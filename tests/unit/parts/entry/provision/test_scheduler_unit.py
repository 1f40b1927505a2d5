"""Where the scheduler runs, and how it is removed."""

import signal
import subprocess
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.config.derived.derive_entry_site import site_of
from flightmode.model.web import scheduler
from flightmode.model.web.entry_controller_settings import HAPROXY
from flightmode.parts.entry.provision.plan import plan_entry_removal
from flightmode.provision.desired.desired_state import UNITS
from flightmode.provision.desired_with_parts import build_desired_host
from flightmode.provision.service_probes.service_health_scripts import render_service_check
from flightmode.provision.uninstall import plan_uninstall
from tests.unit.parts.entry.provision.facts_setup import CONFIG, want
from tests.unit.provision.golden import ENTRY
from tests.unit.provision.plan_setup import BUNDLE, TEXT


def test_it_starts_before_haproxy_on_each_entry_and_nowhere_else() -> None:
    for name in ("ams", "web"):
        units = want(name).units
        assert units.index(scheduler.UNIT) < units.index(HAPROXY)
    assert scheduler.UNIT not in want("fra").units


def test_turning_the_protection_off_does_not_restart_it() -> None:
    config = parse_config(f'{TEXT}[entry]\n{ENTRY}machines = ["ams", "web"]\noverload_protection = false\n', name="it")
    assert [site.has_scheduler for site in map(site_of, (CONFIG, config)) if site] == [True, False]
    hosts = (want("web"), build_desired_host(config, "web", BUNDLE))
    with_protection, without = ([file for file in host.files if scheduler.UNIT in file.restarts] for host in hosts)
    assert with_protection == without
    assert [file.path for file in without] == [f"{UNITS}/{scheduler.UNIT}"]


def test_no_command_waits_for_it_because_an_older_release_lacks_the_program() -> None:
    script = render_service_check(CONFIG, want("web"))
    assert (HAPROXY in script, scheduler.UNIT in script) == (True, False)


@pytest.mark.parametrize("is_uninstall", [False, True])
def test_the_removal_kills_a_worker_that_has_outlived_the_unit(tmp_path: Path, is_uninstall: bool) -> None:
    plan = (plan_uninstall if is_uninstall else plan_entry_removal)(want("web"))
    assert any(f"{UNITS}/{scheduler.UNIT}" in step.command for step in plan.steps)
    (removal,) = (step.command for step in plan.steps if step.title == "remove the web entry")
    # Only the part that ends the workers runs, and it reads a /proc that the test has made.
    kill_workers, end_of_loop, _ = removal.partition("\ndone\n")
    script = "systemctl() { echo 0; }\n" + kill_workers.replace("/proc/", "./proc/") + end_of_loop
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as worker,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as other,
    ):
        for process, unit in ((worker, scheduler.UNIT), (other, HAPROXY)):
            (tmp_path / f"proc/{process.pid}").mkdir(parents=True)
            (tmp_path / f"proc/{process.pid}/cgroup").write_text(f"0::/system.slice/{unit}\n")
        with subprocess.Popen(["sh", "-c", script], cwd=tmp_path) as removing:
            assert worker.wait(10) == -signal.SIGKILL
            (tmp_path / f"proc/{worker.pid}/cgroup").unlink()
            assert removing.wait(10) == 0
        assert other.poll() is None
