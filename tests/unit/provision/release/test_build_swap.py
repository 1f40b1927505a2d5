"""The life of the swap file.  A real shell runs the commands; systemd and the kernel are scripts."""

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.model.app.app_paths import PRODUCTION
from flightmode.model.hosts.build_swap_file import SWAP_FILE, SWAP_MB
from flightmode.provision.release.build_swap import render_lend_swap
from flightmode.provision.release.compile_on_host import DISK_MB, LOOK, BuildHost
from tests.unit.provision.release.parts import INTEL
from tests.unit.provision.release.prepare_setup import Host

PROGRAMS = {
    "systemd-run": 'for last; do :; done; echo "$last" > "$HERE/removal"',
    "systemctl": '[ "$3" = "flightmode-build-*" ] && rm "$HERE/active" && echo wait >> "$HERE/events"',
    "chattr": 'echo "$1" >> "$HERE/events"',
    "swapon": 'echo on >> "$HERE/events"; touch "$HERE/on"',
    "swapoff": 'echo off >> "$HERE/events"; ! rm "$HERE/short" && rm "$HERE/on"',
    "rm": 'case "$*" in *.swap) [ ! -e "$HERE/on" ] || exit ;; esac; exec /bin/rm "$@"',
    "sleep": "true",
    "sync": "true",
}
LEND = f"set -e\n{render_lend_swap()}"
REMOVE = 'timeout 20 sh "$HERE/removal"'
SMALL = BuildHost("ams", INTEL, 1, 350, 0, DISK_MB + SWAP_MB)


@pytest.fixture
def host(tmp_path: Path) -> Host:
    made = Host(tmp_path)
    for name, text in PROGRAMS.items():
        (tmp_path / "bin" / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / "bin" / name).chmod(0o755)
    return made


async def test_the_file_outlasts_two_builds_and_goes_although_swapoff_fails_once(host: Host, tmp_path: Path) -> None:
    for _ in range(2):
        assert (await host.run(LEND)).status == 0
    for state in ("active", "short"):
        (tmp_path / state).touch()
    await host.run(REMOVE)
    assert host.calls("events") == ["+C", "on", "wait", "off", "off"]
    assert (await host.run("""find "$HERE" -name "*[-.]swap*" """)).out == ""


async def test_a_boot_is_told_to_remove_the_file(host: Host, tmp_path: Path) -> None:
    await host.run(LEND)
    rules = "tmpfiles.d/flightmode-swap.conf"
    assert host.calls(rules) == [f"r! {tmp_path}/builds.swap", f"r! {tmp_path}/{rules}"]


@pytest.mark.slow
async def test_services_may_not_swap_until_the_file_is_gone(host: Host, tmp_path: Path) -> None:
    services = (f"flightmode-{name}.service" for name in ("proxy", "build-1", "limited"))
    limits = [tmp_path / "cgroup/system.slice" / name / "memory.swap.max" for name in (PRODUCTION.slice, *services)]
    before = ["max", "max", "max", "0"]
    for path, value in zip(limits, before, strict=True):
        path.parent.mkdir(parents=True)
        path.write_text(f"{value}\n")
    for _ in range(2):
        await host.run(LEND)
        assert [path.read_text().strip() for path in limits] == ["0", "0", "max", "0"]
    await host.run(REMOVE)
    assert [path.read_text().strip() for path in limits] == before


def test_the_file_needs_its_own_disk_space() -> None:
    assert not SMALL.reason_cannot_compile
    assert "needs 2560 MB" in replace(SMALL, disk_mb=DISK_MB).reason_cannot_compile


@pytest.mark.parametrize(("own", "free_mb"), [("", 0), ("/swapfile file 1048572 204796 -2\n", 824)])
def test_the_file_of_an_earlier_build_is_not_the_host_s_swap(tmp_path: Path, own: str, free_mb: int) -> None:
    swaps = tmp_path / "swaps"
    swaps.write_text(f"Filename Type Size Used Priority\n{own}{SWAP_FILE} file 524284 0 -3\n")
    said = subprocess.run(["sh", "-c", LOOK.replace("/proc/swaps", str(swaps))], capture_output=True, text=True)
    assert f"SwapFree: {free_mb}" in said.stdout.splitlines()
