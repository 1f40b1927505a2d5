"""Which release each process runs: the shell scripts against a made-up /proc, and the verdict."""

import os
import subprocess
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from flightmode.machine.processes import inspect_installation
from flightmode.model.hosts.host_process_releases import HostProcess
from flightmode.provision import facts_with_parts
from flightmode.provision.apt_upgrade import render_stale_units_script
from flightmode.provision.desired.desired_state import AGENT, FENCE, PROXY
from flightmode.provision.facts.probe_process_releases import (
    HostProcesses,
    describe_outdated,
    parse_process_probe,
    render_process_probe,
)
from tests.unit.provision.plan_setup import RELEASE, done, titles, want

OLD = "0.1.0-old"
CGROUPS = {
    "unified": "0::/system.slice/{}\n",
    "hybrid": "2:cpu:/\n1:name=systemd:/system.slice/{}\n0::/\n",
    "delegated": "0::/system.slice/{}/below\n",
}


@dataclass
class Host:
    """A fake /proc and a fake systemctl, in a temporary directory."""

    home: Path
    cgroup: str = CGROUPS["unified"]

    def starts(self, pid: int, unit: str, *argv: str, main: bool = True, maps: str = "") -> None:
        directory = self.home / "proc" / str(pid)
        directory.mkdir(parents=True)
        (directory / "cgroup").write_text(self.cgroup.format(unit))
        (directory / "cmdline").write_text("".join(f"{word}\0" for word in argv))
        (directory / "maps").write_text(maps)
        if main:
            (self.home / unit).write_text(f"{pid}\n")

    def runs(self, command: str) -> subprocess.CompletedProcess[str]:
        systemctl = self.home / "systemctl"
        systemctl.write_text(f'#!/bin/sh\ncat "{self.home}/$4" 2>/dev/null || echo 0\n')
        systemctl.chmod(0o755)
        return subprocess.run(
            # The scripts cut the pid out of the path, so it must be as deep as /proc/PID.
            ["sh", "-c", command.replace("/proc/", "./proc/")],
            cwd=self.home,
            env={"PATH": f"{self.home}:{os.defpath}"},
            capture_output=True,
            text=True,
        )


def python(release: str, *words: str) -> tuple[str, ...]:
    return (f"/opt/flightmode/{release}/bin/python3", *words)


SCRIPT = "/opt/flightmode/current/bin/flightmode"


@pytest.mark.slow_but_first
@pytest.mark.parametrize("layout", CGROUPS)
def test_ssh_and_the_api_see_the_same_processes_with_any_cgroups(tmp_path: Path, layout: str) -> None:
    host = Host(tmp_path, CGROUPS[layout])
    host.starts(10, AGENT, *python(RELEASE, SCRIPT, "agent"))
    host.starts(11, AGENT, *python(f"{RELEASE}.again", "-m", "flightmode.daemon.api"), main=False)
    host.starts(20, FENCE, f"/opt/flightmode/{OLD}/bin/flightmode-fence")
    host.starts(21, FENCE, "postgres: checkpointer", main=False)
    host.starts(30, "session-1.scope", *python(OLD, SCRIPT, "status"))
    expected = {
        HostProcess(AGENT, "agent", RELEASE),
        HostProcess(AGENT, "API", RELEASE),
        HostProcess(FENCE, "fence", OLD),
    }
    running = parse_process_probe(host.runs(render_process_probe(want("ams"))).stdout)
    assert (set(running.processes), running.unknown) == (expected, set())
    assert describe_outdated(want("ams"), running, RELEASE) == [
        f"its fence runs {OLD}, not {RELEASE}",
        "the release of its steward is unknown: no such process was found",
    ]
    assert describe_outdated(want("ams"), running, RELEASE, spared=["fence", "steward"]) == []
    assert inspect_installation(tmp_path / "current", tmp_path / "proc") is None
    (tmp_path / "current").symlink_to(f"/opt/flightmode/{RELEASE}")
    here = inspect_installation(tmp_path / "current", tmp_path / "proc")
    assert here is not None
    assert (here.release, set(here.processes)) == (RELEASE, expected)


def test_a_proxy_is_of_its_interpreter_s_release_and_a_replaced_one_is_not_behind(
    tmp_path: Path,
) -> None:
    host = Host(tmp_path)
    host.starts(10, PROXY, *python(OLD, SCRIPT, "proxy"))
    running = parse_process_probe(host.runs(render_process_probe(want("web"))).stdout)
    assert describe_outdated(want("web"), running, RELEASE) == [f"its proxy runs {OLD}, not {RELEASE}"]
    takeover = f"{PROXY}: hand the clients over to a new process"
    assert titles("web", replace(done(want("web")), running=running)) == [takeover]
    host.starts(11, PROXY, *python(RELEASE, SCRIPT, "proxy"))
    running = parse_process_probe(host.runs(render_process_probe(want("web"))).stdout)
    assert describe_outdated(want("web"), running, RELEASE) == []
    assert [each.release for each in running.draining_proxies] == [OLD]
    assert titles("web", replace(done(want("web")), running=running)) == []


def test_processes_that_cannot_be_listed_are_unknown(tmp_path: Path) -> None:
    host = Host(tmp_path)
    host.starts(10, PROXY, *python(RELEASE, SCRIPT, "proxy"))
    (tmp_path / "proc" / "10" / "cgroup").unlink()
    running = parse_process_probe(host.runs(render_process_probe(want("web"))).stdout)
    assert replace(running, installed="") == HostProcesses(unknown=frozenset({PROXY}))
    assert describe_outdated(want("web"), running, RELEASE) == [
        f"the release of its proxy is unknown: the processes of {PROXY} could not be listed"
    ]
    failed = host.runs(render_stale_units_script([PROXY]))
    assert (failed.returncode, failed.stdout) == (1, "")
    assert f"it is unknown whether {PROXY} runs replaced files" in failed.stderr


@pytest.mark.slow_but_first
@pytest.mark.parametrize("layout", CGROUPS)
def test_a_unit_that_runs_replaced_files_is_found_with_any_cgroups(tmp_path: Path, layout: str) -> None:
    host = Host(tmp_path, CGROUPS[layout])
    host.starts(10, AGENT, "python3", maps="7f r-xp /usr/lib/libc.so.6\n")
    host.starts(20, FENCE, "fence")
    host.starts(21, FENCE, "postgres", main=False, maps="7f r-xp /usr/lib/libssl.so (deleted)\n")
    assert host.runs(render_stale_units_script([AGENT, FENCE, PROXY])).stdout == f"stale {FENCE}\n"
    (tmp_path / "proc" / "10" / "maps").unlink()
    assert "maps can't be read" in host.runs(render_stale_units_script([AGENT])).stderr


def test_the_release_of_the_fence_is_known_where_opt_is_a_link(tmp_path: Path) -> None:
    """The kernel resolves all links in /proc/PID/exe."""
    host = Host(tmp_path)
    lines = facts_with_parts.render_facts_script(want("ams")).splitlines()
    look = "\n".join(line for line in lines if line.startswith(("pid=", 'echo "fence ')))
    assert host.runs(look).stdout == "fence \n"
    program = f"/opt/flightmode/{OLD}/bin/flightmode-fence"
    host.starts(20, FENCE, program, "--socket", "x")
    (tmp_path / "proc" / "20" / "exe").symlink_to(f"/disk{program}")
    assert host.runs(look).stdout == f"fence {program}\n"
