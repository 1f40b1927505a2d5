"""What needrestart and apt make of our files, and how a restart that is due is noticed."""

import os
import subprocess
import time
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.machine.debian_load_and_updates import DebianMachine
from flightmode.machine.pending_update_queries import STALE
from flightmode.provision.packages.block_automatic_restarts import (
    AFTER_APT,
    APT,
    MAIN_APT,
    NEEDRESTART,
    REBOOT_SCRIPT,
    REBOOTS,
)
from flightmode.provision.uninstall import plan_uninstall
from tests.unit.provision.automatic_updates_setup import content, output
from tests.unit.provision.plan_setup import BARE, done, planned, want

FENCE = "flightmode-fence.service"


def test_needrestart_restarts_none_of_our_units_and_keeps_the_users_list() -> None:
    restarted = ["flightmode-app.service", "flightmode-worker-mail.service", "ssh.service"]
    spared = [*want("ams").units, *want("web").units, "flightmode-haproxy.service", "own.service"]
    program = f"""my %nrconf = (blacklist_rc => [qr(^own)]);
        {content("web", NEEDRESTART)}
        for my $unit (@ARGV) {{ print "$unit " unless grep {{ $unit =~ $_ }}
            @{{$nrconf{{blacklist_rc}}}} }}"""
    assert output("perl", "-e", program, *spared, *restarted).split() == restarted


@pytest.mark.parametrize(("name", "waits"), [("ams", True), ("wit", False), ("web", False)])
def test_apt_never_reboots_and_holds_back_only_postgresql(tmp_path: Path, name: str, waits: bool) -> None:
    own = 'Unattended-Upgrade { Automatic-Reboot "true"; Package-Blacklist { "own"; }; };\n'
    (tmp_path / "conf").write_text(own + content(name, APT))
    said = output("apt-config", "-c", str(tmp_path / "conf"), "dump")
    assert 'Automatic-Reboot "false"' in said
    assert 'Blacklist:: "own"' in said
    assert ('Blacklist:: "postgresql-[0-9]+"' in said) is waits
    assert f'Post-Invoke:: "[ ! -x {AFTER_APT} ] || {AFTER_APT}' in said


@pytest.mark.parametrize(
    ("line", "reboots"),
    [
        ('Unattended-Upgrade { Automatic-Reboot "yes"; };', True),
        ('// Unattended-Upgrade::Automatic-Reboot "true";', False),
    ],
)
def test_a_machine_whose_apt_conf_turns_reboots_on_is_refused(tmp_path: Path, line: str, reboots: bool) -> None:
    (tmp_path / "conf").write_text(f"{line}\n")
    said = output("sh", "-c", REBOOT_SCRIPT.replace(MAIN_APT, str(tmp_path / "conf")))
    assert (said.split() == [REBOOTS]) is reboots
    unfit = planned("ams", replace(BARE, reboots_by_itself=reboots)).unfit
    assert [MAIN_APT in each for each in unfit] == [True] * reboots


def test_a_process_with_a_replaced_library_is_reported_until_it_ends(tmp_path: Path) -> None:
    note = tmp_path / "stale"
    machine = DebianMachine(tmp_path, stale=note)
    assert machine.list_stale_units() == ()
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        maps = {
            process.pid: (f"{FENCE}/postgres", "/usr/lib/libc.so.6 (deleted)"),
            os.getpid(): ("flightmode-agent.service", "/dev/shm/PostgreSQL.1 (deleted)"),
            1: ("ssh.service", "/usr/lib/libc.so.6 (deleted)"),
        }
        for pid, (group, file) in maps.items():
            (tmp_path / str(pid)).mkdir()
            (tmp_path / str(pid) / "cgroup").write_text(f"0::/system.slice/{group}\n")
            (tmp_path / str(pid) / "maps").write_text(f"7f00-7f01 r-xp 0 fe:01 9    {file}\n")
        script = content("ams", AFTER_APT).replace(STALE, str(note)).replace("/proc/", "././")
        assert "upgrade --system" in output("sh", "-c", f"cd {tmp_path}\n{script}")
        os.utime(note, (time.time() + 1,) * 2)  # The kernel's clock for files is coarse.
        assert machine.list_stale_units() == (FENCE,)
        os.utime(note, (1, 1))
        assert machine.list_stale_units() == (), "a later process has got the pid"
        os.utime(note, (time.time() + 1,) * 2)
    assert machine.list_stale_units() == ()


@pytest.mark.parametrize("name", ["ams", "wit", "web"])
def test_the_hook_looks_at_every_service(name: str) -> None:
    script = content(name, AFTER_APT)
    assert [each for each in want(name).units if each.endswith(".service") and each not in script] == []


def test_an_older_cluster_gets_the_files_without_a_restart_and_destroy_removes_them() -> None:
    host, ours = want("ams"), (NEEDRESTART, AFTER_APT, APT)
    held = {path: each for path, each in done(host).held.items() if path not in ours}
    steps = planned("ams", replace(done(host), held=held)).steps
    assert [each.title for each in steps] == [f"write {path}" for path in ours]
    commands = " ".join(each.command for each in plan_uninstall(host).steps).split()
    assert {NEEDRESTART, APT} <= {*commands}


@pytest.mark.parametrize("name", ["ams", "wit", "web"])
@pytest.mark.parametrize("version", ["24.04", "26.04"])
def test_ubuntu_is_accepted_if_it_has_universe(name: str, version: str) -> None:
    ubuntu = replace(BARE, distribution="ubuntu", version=version)
    assert planned(name, ubuntu).unfit == ()
    (problem,) = planned(name, replace(ubuntu, lacks_universe=True)).unfit
    assert "add-apt-repository universe" in problem
