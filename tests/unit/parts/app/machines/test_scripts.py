"""Tests the shell commands of the lock, of the disk, and of a migration and a switch, in a real shell."""

import hashlib
import os
import subprocess
import time
from pathlib import Path

import pytest

from flightmode.config import parse_config
from flightmode.model.app.app_paths import PRODUCTION
from flightmode.parts.app.deploy.migration_steps import run_migration
from flightmode.parts.app.deploy.steps import switch_release
from flightmode.parts.app.machines import disk_scripts, lock_scripts
from flightmode.parts.app.machines.trusted_digests import compute_digest
from tests.unit.parts.app.deploy.two_machines import WITH_ENTRY
from tests.unit.parts.app.machines.scratch import Scratch


@pytest.mark.slow
def test_the_lock_ends_with_its_connection_or_its_lease(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    (tmp_path / "sshd").symlink_to("/bin/sh")
    session = [
        "sh",
        "-c",
        'exec "$@"',
        "sh",
        tmp_path / "sshd",
        "-c",
        'sh -c "$0"; echo; read -r _',
    ]
    session.append(machine.moved(lock_scripts.acquire_lock(PRODUCTION, "first", "jo's\nlaptop")))
    with subprocess.Popen(session, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as sshd:
        assert sshd.stdout is not None
        assert sshd.stdout.readline() == b"\n"
        refused = machine.sh(lock_scripts.acquire_lock(PRODUCTION, "second", "anna"))
        assert (refused.status, refused.out) == (lock_scripts.BUSY, "jo's laptop\n")
    assert machine.sh(lock_scripts.acquire_lock(PRODUCTION, "second", "anna")).status == 0
    machine.sh(lock_scripts.release_lock(PRODUCTION, "first"))
    assert machine.sh(lock_scripts.wrap_in_lock(PRODUCTION, "first", "echo done")).status == lock_scripts.BUSY
    assert (
        machine.sh(lock_scripts.wrap_in_lock(PRODUCTION, "second", lock_scripts.find_leftover_step(PRODUCTION))).out
        == "step\n"
    )
    long_ago = (time.time() - lock_scripts.LEASE_S - 1,) * 2
    os.utime(tmp_path / "run/owner", long_ago)
    machine.sh(lock_scripts.renew_lock(PRODUCTION, "second"))
    assert machine.sh(lock_scripts.acquire_lock(PRODUCTION, "third", "jo")).status == lock_scripts.BUSY
    os.utime(tmp_path / "run/owner", long_ago)
    assert machine.sh(lock_scripts.acquire_lock(PRODUCTION, "third", "jo")).status == 0


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("holder", "taker", "status"),
    [
        (lock_scripts.make_conductor_token(9), lock_scripts.make_conductor_token(10), 0),
        (lock_scripts.make_conductor_token(9), lock_scripts.make_conductor_token(9), 0),
        (lock_scripts.make_conductor_token(10), lock_scripts.make_conductor_token(9), lock_scripts.BUSY),
        (lock_scripts.make_conductor_token(9), "12345678", lock_scripts.BUSY),
        ("5", lock_scripts.make_conductor_token(9), lock_scripts.BUSY),
    ],
)
def test_a_live_lock_passes_only_from_a_conductor_to_a_later_one(
    tmp_path: Path, holder: str, taker: str, status: int
) -> None:
    machine = Scratch(tmp_path)
    assert machine.sh(lock_scripts.acquire_lock(PRODUCTION, holder, "first")).status == 0
    assert machine.sh(lock_scripts.acquire_lock(PRODUCTION, taker, "second")).status == status
    tokens = {holder, taker}
    owners = [token for token in tokens if machine.sh(lock_scripts.wrap_in_lock(PRODUCTION, token, "true")).status == 0]
    assert owners == [holder if status else taker]


def test_a_kept_release_may_have_any_letter_in_its_name(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    releases = machine.root / "releases"
    for name in ("v2-zulu", "fix-login", "old"):
        (releases / name).mkdir(parents=True)
    (machine.root / "current").symlink_to(releases / "fix-login")
    assert machine.sh("set -e\n" + disk_scripts.prune_releases(PRODUCTION, ["v2-zulu"])).status == 0
    assert sorted(release.name for release in releases.iterdir()) == ["fix-login", "v2-zulu"]


def test_a_release_that_a_job_uses_stays_although_no_release_is_the_previous_one(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    releases = machine.root / "releases"
    for name in "abc":
        (releases / name).mkdir(parents=True)
    (machine.root / "current").symlink_to(releases / "a")
    with subprocess.Popen(["sed", ""], stdin=subprocess.PIPE, cwd=releases / "c"):
        assert machine.sh("set -e\n" + disk_scripts.prune_releases(PRODUCTION, ["a"])).status == 0
    assert sorted(release.name for release in releases.iterdir()) == [*"ac"]


@pytest.mark.slow
def test_old_releases_go_unless_a_job_uses_them(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    releases = machine.root / "releases"
    for name in "abcde":
        (releases / name).mkdir(parents=True)
    (machine.root / "current").symlink_to(releases / "a")
    (machine.root / "previous").symlink_to(releases / "b")
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, cwd=releases / "c"):
        full = machine.sh("set -e\n" + disk_scripts.free_disk_space(PRODUCTION, ["d"], 2**60))
    assert sorted(release.name for release in releases.iterdir()) == [*"abcd"]
    assert full.status == 1
    assert "MB free, and a new release needs" in full.out
    receive = disk_scripts.receive_file(PRODUCTION, PRODUCTION.archives_dir, "f", hashlib.sha256(b"whole").hexdigest())
    assert machine.sh(receive, b"who").status != 0
    assert not [*(machine.root / "archives").iterdir()]


@pytest.mark.slow
def test_a_package_cache_that_has_outgrown_the_release_starts_over(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    (machine.root / "cache").mkdir(parents=True)
    for cached_mb, stays in ((2000, True), (3000, False)):
        machine.program("bin/du", f"#!/bin/sh\ncase $2 in */cache) echo {cached_mb} ;; *) echo 1 ;; esac")
        assert machine.sh(disk_scripts.free_disk_space(PRODUCTION, [], 0)).status == 0
        assert (machine.root / "cache").exists() == stays


@pytest.mark.slow
def test_the_migration_runs_in_the_sandbox_and_counts_only_if_it_succeeds(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    machine.root.mkdir()
    (tmp_path / "run").mkdir()
    machine.program(
        "bin/systemd-run",
        '#!/bin/sh\necho "$@" > $MACHINE/words\nshift $(($# - 2))\n$1 >> $MACHINE/app/output.log',
    )
    machine.environment["PGOPTIONS"] = "-c a=b"
    for status in (3, 0):
        command = f'migrate = "echo $PGOPTIONS; exit {status}"'
        config = parse_config(WITH_ENTRY.replace('migrate = "migrate"', command), name="it")
        result = machine.sh("set -e\n" + run_migration(config, "a", "a.1"))
        assert (result.status, result.out) == ((1, "-c a=b -c lock_timeout=2000\n") if status else (0, ""))
        assert (machine.root / "migrated").read_text() == ("a.1-begun\n" if status else "a.1\n")
    assert "--property=User=flightmode-app " in (tmp_path / "words").read_text()


@pytest.mark.parametrize("command", ["false; true", "false | cat", "false &> /dev/null"])
def test_a_failure_inside_the_migration_is_not_hidden(tmp_path: Path, command: str) -> None:
    machine = Scratch(tmp_path)
    machine.root.mkdir()
    (tmp_path / "run").mkdir()
    machine.program("bin/systemd-run", "#!/bin/sh\nshift $(($# - 2))\n$1")
    config = parse_config(WITH_ENTRY.replace('"migrate"', f'"{command}"'), name="it")
    assert machine.sh("set -e\n" + run_migration(config, "a", "a.1")).status == 1


@pytest.mark.slow
def test_a_worker_that_the_toml_does_not_name_gets_the_release_too(tmp_path: Path) -> None:
    machine = Scratch(tmp_path)
    units = ["flightmode-app.service", "flightmode-worker-x.service"]
    machine.root.mkdir()
    for unit in units:
        (tmp_path / "units" / unit).touch()
    machine.program("bin/systemctl", '#!/bin/sh\necho MainPID=0; echo "$@" >> $MACHINE/calls')
    until_the_check = switch_release(parse_config(WITH_ENTRY, name="it"), "a").rpartition("\n/usr/bin/py")[0]
    assert machine.sh(until_the_check).status == 0
    assert {f"restart {units[0]}", f"start {units[1]}"} <= {*(tmp_path / "calls").read_text().splitlines()}


def test_only_files_with_another_content_are_named(tmp_path: Path) -> None:
    files = {str(tmp_path / name): name.encode() for name in "ab"}
    for path in files:
        Path(path).write_text("a")
    digests = {path: compute_digest(content) for path, content in files.items()}
    assert Scratch(tmp_path).sh(disk_scripts.compare_digests(digests)).out == f"{tmp_path}/b\n"
