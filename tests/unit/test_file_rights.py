"""A link of PostgreSQL's user leads root's commands nowhere."""

import asyncio
import os
import pwd
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from flightmode.errors import FileMissing
from flightmode.operations.logs import local
from flightmode.operations.logs.sources import LogPeriod
from flightmode.parts.history.bundle import collect_logs
from flightmode.parts.staging.postgres import chown_and_empty_directory
from flightmode.process.drop_root_file_rights import limit_writes_to_user
from flightmode.process.symlink_safe_path import GuardedPath
from flightmode.provision.commands.symlink_safe_commands import render_in_data_parent, render_safe_chown_dir
from flightmode.provision.desired.desired_state import Ownership

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="it needs root")
USER = pwd.getpwnam("nobody")


@pytest.fixture
def home() -> Iterator[Path]:
    """A directory of the user.  Its `link` leads to a directory of root with a marker file."""
    with tempfile.TemporaryDirectory() as name:
        home, closed = Path(name, "home"), Path(name, "closed")
        os.chmod(name, 0o755)
        home.mkdir()
        os.chown(home, USER.pw_uid, USER.pw_gid)
        (closed / "inner").mkdir(parents=True)
        (closed / "marker").write_text("marker")
        (closed / "marker").chmod(0o660)
        (home / "link").symlink_to(closed)
        yield home
        assert (closed / "marker").read_text() == "marker"
        assert {each.stat().st_uid for each in (closed, *closed.iterdir())} == {0}


def test_a_command_and_its_threads_change_only_the_user_s_files(home: Path) -> None:
    marker = home / "link/marker"
    with limit_writes_to_user(USER.pw_uid, USER.pw_gid):
        for work in (
            marker.unlink,
            lambda: marker.write_text("changed"),
            lambda: os.chown(marker, USER.pw_uid, -1),
            GuardedPath(marker).read_text,
        ):
            with pytest.raises(PermissionError):
                work()
            with pytest.raises(PermissionError):
                asyncio.run(asyncio.to_thread(work))
        GuardedPath(home, "own").write_text("own")
        # Root's settings and keys stay readable.
        assert marker.read_text() == "marker"
    (home / "after").touch()
    assert [(home / each).stat().st_uid for each in ("own", "after")] == [USER.pw_uid, 0]


def test_staging_gives_away_and_empties_nothing_behind_a_link(home: Path) -> None:
    with limit_writes_to_user(USER.pw_uid, USER.pw_gid):
        with pytest.raises(PermissionError, match="another user"):
            chown_and_empty_directory.change_owner(home / "link/inner", USER.pw_uid, 1, 1)
        with pytest.raises(NotADirectoryError):
            chown_and_empty_directory.empty_as_owner(home / "link/inner")


@pytest.mark.slow
def test_provision_gives_away_no_directory_behind_a_link(home: Path) -> None:
    owned = Ownership(0o750, f"{USER.pw_name}:{USER.pw_gid}")
    for name, status in (
        ("link", 1),
        ("link/inner", 1),
        ("link/x", 1),
        ("new/below", 0),
        ("new", 0),
    ):
        command = render_safe_chown_dir(str(home / name), owned)
        assert subprocess.run(["sh", "-c", command], check=False).returncode == status
    made = (home / "new").stat()
    assert (made.st_uid, made.st_mode & 0o777) == (USER.pw_uid, 0o750)


def test_destroy_removes_nothing_behind_a_link(home: Path) -> None:
    (home / "marker").touch()
    for name, status in (("link/marker", 1), ("marker", 0), ("gone/marker", 0)):
        command = render_in_data_parent(str(home / name), USER.pw_name, 'rm "$data"')
        assert subprocess.run(["sh", "-c", command], check=False).returncode == status
    assert [each.name for each in home.iterdir()] == ["link"]


def test_logs_shows_no_file_behind_a_link(home: Path) -> None:
    (home / "own.log").write_text("own\n")
    os.lchown(home / "link", USER.pw_uid, USER.pw_gid)
    (home / "postgres.log").symlink_to(home / "link/marker")
    assert local.tail(home / "own.log", LogPeriod(count=5, since_s=0)) == ["own"]
    for name in ("postgres.log", "link/marker"):
        with pytest.raises(FileMissing, match="Permission denied"):
            local.tail(home / name, LogPeriod(count=5, since_s=0))


def test_a_bundle_reads_logs_as_their_owner(home: Path) -> None:
    (home / "log").write_text("own")
    script = collect_logs._wrap_to_run_as_owner(str(home), f"cat {home}/log {home}/link/marker")
    assert subprocess.run(["sh", "-c", script], capture_output=True, check=False).stdout == b"own"
