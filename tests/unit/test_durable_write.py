"""The order of flushes and renames, in Python and in shell."""

import errno
import os
import subprocess
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.model.cluster.member import NodeKind
from flightmode.model.hosts.durable_shell import (
    render_close_cache,
    render_durable_move,
    render_durable_write,
    render_flushed,
    render_open_cache,
)
from flightmode.process import durable_write
from flightmode.provision.credentials.distribute_node_secrets import copy_secrets_to_node_dir


def test_the_content_is_flushed_before_the_rename_and_the_directory_after_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[object] = []
    home = tmp_path / "home"

    def note(handle: int) -> None:
        path = Path(f"/proc/self/fd/{handle}").resolve()
        seen.append((path if path.is_dir() else path.read_text(), [each.name for each in home.glob("[ab]")]))

    monkeypatch.setattr(os, "fsync", note)
    durable_write.make_directory(home)
    durable_write.write_file(home / "a", "1")
    assert seen == [(tmp_path, []), ("1", []), (home, ["a"])]
    durable_write.rename(home / "a", home / "b")
    durable_write.append_text(home / "b", "2")
    durable_write.remove_file(home / "b")
    assert seen[3:] == [("1", ["a"]), (home, ["b"]), ("12", ["b"]), (home, ["b"]), (home, [])]


def test_a_failed_write_leaves_the_old_file_and_no_draft(tmp_path: Path) -> None:
    durable_write.write_file(tmp_path / "a", "old")
    with pytest.raises(KeyboardInterrupt), durable_write.replacing(tmp_path / "a"):
        raise KeyboardInterrupt
    assert [each.read_text() for each in tmp_path.iterdir()] == ["old"]


def test_a_folder_may_have_no_flush_but_not_fail_in_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "fsync", Mock(side_effect=[OSError(errno.ENOTSUP, "none"), OSError(errno.EIO, "broken")]))
    durable_write.sync_directory(tmp_path)
    with pytest.raises(OSError, match="broken"):
        durable_write.sync_directory(tmp_path)


def test_a_blank_password_does_not_replace_its_copy(tmp_path: Path) -> None:
    (tmp_path / "secrets").mkdir()
    for content in (b"password", bytes(8)):
        (tmp_path / "secrets/replication").write_bytes(content)
        copy_secrets_to_node_dir(tmp_path, "ams", NodeKind.DATABASE, ())
    assert (tmp_path / "nodes/ams/secrets/replication").read_bytes() == b"password"


def trace(script: str, directory: Path) -> tuple[int, list[str]]:
    """Run a script whose `sync` prints its arguments and the directory's files."""
    argv = ["sh", "-c", f'sync() {{ echo "$*:" *; }}; {script}']
    done = subprocess.run(argv, cwd=directory, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout.splitlines()


def test_the_shell_flushes_in_the_same_order(tmp_path: Path) -> None:
    assert trace(render_durable_write("echo 1", "a"), tmp_path) == (0, ["a~: a~", ".: a"])
    assert trace(render_durable_move("a", "b", is_tree=True), tmp_path) == (0, ["-f a: a", ".: b"])


@pytest.mark.parametrize("failing", [render_durable_write("false", "a"), render_durable_move("missing", "a")])
def test_a_failed_write_ends_the_script(failing: str, tmp_path: Path) -> None:
    assert trace(f"set -e; {failing}; touch a", tmp_path)[0] == 1
    assert not (tmp_path / "a").exists()


@pytest.mark.parametrize(("end", "status"), [("exit 0", 0), ("exit 75", 75), ("set -e; false; true # why", 1)])
def test_a_flushed_script_keeps_its_status(end: str, status: int, tmp_path: Path) -> None:
    ended, (flush,) = trace(render_flushed(f"touch a; {end}"), tmp_path)
    assert (ended, flush[:4], flush[-3:]) == (status, "-f /", ": a")


def test_a_script_whose_flush_fails_has_failed(tmp_path: Path) -> None:
    assert trace(f"sync() {{ false; }}; {render_flushed('true')}", tmp_path)[0] == 1


BOOT = "cat() { echo another-boot; }"


@pytest.mark.parametrize(("then", "stays"), [(":", True), (BOOT, False), (f"{render_close_cache('c')}; {BOOT}", True)])
def test_a_cache_outlives_a_boot_only_if_it_was_flushed(then: str, stays: bool, tmp_path: Path) -> None:
    assert trace(f"set -e; {render_open_cache('c')}; mkdir c; {then}; {render_open_cache('c')}", tmp_path)[0] == 0
    assert (tmp_path / "c").exists() == stays
