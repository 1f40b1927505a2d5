"""Debian's real apt and dpkg tell which kernel is pending, and whether it needs a reboot."""

import asyncio
import os
import subprocess
from pathlib import Path

import pytest

from flightmode.machine.debian_load_and_updates import PATH, DebianMachine, _find_apt_list_problem
from flightmode.machine.pending_update_queries import NEWER_KERNEL, REFRESHING, UPGRADE
from flightmode.machine.port import PendingUpdates
from flightmode.provision.packages import block_automatic_restarts
from tests.apt import Apt

OLD, NEW = "6.1.0-9-cloud-amd64", "6.1.0-28-cloud-amd64"
META = "linux-image-cloud-amd64"


def booted(room: Path, kernel: str, *, in_container: bool = False) -> str:
    """Return a PATH on which the machine runs this kernel, which Debian built as 6.1.1-1."""
    programs = {
        "uname": f'[ "$1" = -r ] && echo {kernel} || echo "#1 SMP Debian 6.1.1-1 (2026-01-02)"',
        "systemd-detect-virt": "true" if in_container else "false",
    }
    for name, text in programs.items():
        (room / name).write_text(f"#!/bin/sh\n{text}\n")
        (room / name).chmod(0o755)
    return f"{room}:{PATH}"


def package(name: str, version: str = "6.1.1-1", depends: str = "") -> str:
    text = f"Package: {name}\nVersion: {version}\nArchitecture: all\nMaintainer: nobody\n"
    return text + "Description: a kernel\n" + (f"Depends: {depends}\n" if depends else "")


def image(kernel: str, version: str = "6.1.1-1") -> str:
    return package(f"linux-image-{kernel}", version)


def meta(flavour: str, kernel: str, more: str = "") -> str:
    return package(f"linux-image-{flavour}", depends=f"linux-image-{kernel} (= 6.1.1-1){more}")


CASES = {
    "the newest runs": (NEW, [meta("cloud-amd64", NEW), image(OLD), image(NEW)], False),
    "a newer one is installed": (OLD, [meta("cloud-amd64", NEW), image(OLD), image(NEW)], True),
    "Debian 13": ("6.12.41+deb13-arm64", [meta("arm64", "6.12.43+deb13-arm64")], True),
    "Debian 13, current": (
        "6.12.41+deb13-arm64",
        [meta("arm64", "6.12.41+deb13-arm64", ", wireless-regdb")],
        False,
    ),
    "the provider's own kernel": ("6.8.12-own", [meta("amd64", "6.9.0-1-amd64")], False),
    "no metapackage": (OLD, [image(OLD), image(f"{NEW}-unsigned")], True),
    "another flavour is newer": ("6.1.0-9-amd64", [image("6.1.0-9-amd64"), image(NEW)], False),
    "a backport runs": ("6.12.43+deb12-cloud-amd64", [meta("cloud-amd64", NEW)], False),
    "fixed under the same name": (NEW, [image(NEW, "6.1.1-2")], True),
    "Ubuntu": ("6.8.0-45-generic", [meta("generic", "6.8.0-101-generic", ", microcode")], True),
    "Ubuntu, current": ("6.8.0-1016-aws", [meta("aws", "6.8.0-1016-aws")], False),
    "removed": (OLD, [image(OLD), image(NEW) + "Status: deinstall ok config-files\n"], False),
    "a container": (OLD, [meta("cloud-amd64", NEW), image(NEW)], False),
}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("case", CASES)
def test_a_reboot_is_needed_for_a_newer_kernel_of_the_running_flavour(tmp_path: Path, case: str) -> None:
    running, packages, asks = CASES[case]
    noted = (e if "Status:" in e else f"{e}Status: install ok installed\n" for e in packages)
    (tmp_path / "status").write_text("\n".join(noted))
    path = booted(tmp_path, running, in_container=case == "a container")
    environment = {"PATH": path, "DPKG_ADMINDIR": str(tmp_path)}
    done = subprocess.run(["sh", "-c", NEWER_KERNEL], env=environment, capture_output=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"reboot\n" if asks else b"", b"")


def offer_kernel(apt: Apt, kernel: str, version: str) -> None:
    """Publish a kernel as Debian does: a package with a new name, and a metapackage for it."""
    name = f"linux-image-{kernel}"
    apt.publish(package(name, version), package(META, version, f"{name} (= {version})"))


@pytest.mark.slow
async def test_a_new_kernel_is_seen_installed_and_booted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Apt(tmp_path) as apt:
        monkeypatch.setenv("APT_CONFIG", str(apt.config))
        monkeypatch.setenv("DPKG_ADMINDIR", str(tmp_path))
        machine = DebianMachine(tmp_path, booted(tmp_path, OLD))
        before = [image(OLD), meta("cloud-amd64", OLD)]
        noted = (f"{each}Status: install ok installed\n" for each in before)
        (tmp_path / "status").write_text("\n".join(noted))
        offer_kernel(apt, NEW, "6.1.119-1")
        assert await machine.check_pending_updates() == PendingUpdates(updates=2)
        environment = {**os.environ, "PATH": PATH}
        await asyncio.to_thread(subprocess.run, ["apt-get", *UPGRADE], env=environment, check=True)
        assert await machine.check_pending_updates() == PendingUpdates(reboot="a newer kernel is installed")
        booted(tmp_path, NEW)
        uname = tmp_path / "uname"
        uname.write_text(uname.read_text().replace("6.1.1-1", "6.1.119-1"))
        assert await machine.check_pending_updates() == PendingUpdates()


@pytest.mark.slow
def test_a_refresh_that_has_failed_is_noticed_until_one_succeeds(tmp_path: Path) -> None:
    stamp, lists = tmp_path / "state/periodic" / Path(REFRESHING).name, tmp_path / "state/lists"
    with Apt(tmp_path) as apt:
        stamp.parent.mkdir()
        hooks = (each for each in block_automatic_restarts._APT.splitlines() if each.startswith("APT::"))
        (tmp_path / "etc/apt.conf.d/ours").write_text("\n".join(hooks).replace(REFRESHING, str(stamp)))
        sources = tmp_path / "etc/sources.list"
        good = sources.read_text()
        sources.write_text("deb [trusted=yes] http://127.0.0.1:1/ ./\n")
        options = ("-o", "Acquire::Retries=0", "-o", "Acquire::http::Proxy=DIRECT")
        subprocess.run(["apt-get", "update", "-q=2", *options], env={"APT_CONFIG": apt.config, "PATH": PATH})
        assert _find_apt_list_problem(lists) == "", "it may still be running"
        os.utime(stamp, (1.0e9, 1.0e9))
        assert "has failed to refresh" in _find_apt_list_problem(lists)
        sources.write_text(good)
        apt.offer("1.0")
        assert _find_apt_list_problem(lists) == ""
    (lists / "x_dists_security_InRelease").write_text("Valid-Until: Mon, 04 Jan 2021 01:12:59 UTC\n")
    assert "its list of security, which expired" in _find_apt_list_problem(lists)
