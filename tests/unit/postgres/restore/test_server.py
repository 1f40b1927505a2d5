"""A restore shares the cluster's disk and must neither fill it nor disturb the node's server."""

import asyncio
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from flightmode.errors import NoRoomForCopy, PostgresError, RequestOpen
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations, postmaster
from tests.unit.postgres.sample_node import CONFIG


async def test_a_restore_gives_way_before_the_cluster_has_no_room(tmp_path: Path) -> None:
    ended = list[str]()

    async def fills_the_disk() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.append("cut off")

    full = ScratchServer(CONFIG, tmp_path / "restored", least_free=1.1)
    with pytest.raises(NoRoomForCopy, match="the cluster needs the last"):
        await full.run_with_disk_guard(fills_the_disk())
    assert ended == ["cut off"]


async def test_with_room_it_comes_to_its_end(tmp_path: Path) -> None:
    async def work() -> str:
        return "done"

    assert await ScratchServer(CONFIG, tmp_path / "restored", least_free=0.0).run_with_disk_guard(work()) == "done"


def test_a_second_restore_does_not_take_the_place_of_the_first(tmp_path: Path) -> None:
    config = replace(CONFIG, uid=os.getuid(), gid=os.getgid())
    first, second = (ScratchServer(config, tmp_path / "restored") for _ in range(2))
    first.lock_directory()
    with pytest.raises(RequestOpen, match="another restore is running"):
        second.lock_directory()
    ScratchServer(config, tmp_path / "restored.rehearsal").lock_directory()


@pytest.fixture
def node(tmp_path: Path) -> PostgresConfig:
    """A node with a data directory, and with restored data in `restored`."""
    places = {"data_dir": tmp_path / "pg", "socket_dir": tmp_path, "log": tmp_path / "log"}
    for directory, text in ((tmp_path / "pg", "current"), (tmp_path / "restored/data", "restored")):
        directory.mkdir(0o700, parents=True)
        (directory / "rows").write_text(text)
    return replace(CONFIG, uid=os.geteuid(), gid=os.getegid(), **places)


def scratch_of(node: PostgresConfig) -> ScratchServer:
    return ScratchServer(node, node.data_dir.with_name("restored"))


@contextmanager
def server_in(directory: Path, room: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a process that is named like PostgreSQL's, and works in `directory`."""
    program = room / "postgres"
    if not program.exists():
        program.symlink_to("/bin/cat")
    with subprocess.Popen([program], cwd=directory, stdin=subprocess.PIPE) as process:
        yield process


async def test_removing_a_copy_ends_its_server_and_not_the_one_in_a_stale_pid_file(
    node: PostgresConfig, tmp_path: Path
) -> None:
    scratch = scratch_of(node)
    with server_in(node.data_dir, tmp_path) as primary, server_in(scratch.data_dir, tmp_path) as it:
        (scratch.data_dir / "postmaster.pid").write_text(f"{primary.pid}\n")
        await scratch.remove()
        assert (primary.poll(), it.wait()) == (None, -signal.SIGQUIT)
    assert not scratch.room.exists()
    await scratch.remove()


@pytest.mark.parametrize("is_atomic", [True, False])
@pytest.mark.parametrize("starts", ["never", "before the exchange", "after it"])
def test_a_start_of_the_server_comes_after_the_exchange_or_prevents_it(
    node: PostgresConfig, monkeypatch: pytest.MonkeyPatch, starts: str, is_atomic: bool
) -> None:
    if not is_atomic:
        monkeypatch.setattr("flightmode.postgres.datadir.swap_in_restored_dir.swap_atomically", lambda *_: False)
    scratch = scratch_of(node)
    with scratch.prepare_data_dir_swap() as replace_database:
        if starts == "before the exchange":
            postmaster.create_runtime_dirs(node)
        kept = replace_database()
        if starts == "after it":
            postmaster.create_runtime_dirs(node)
    found = {each.parent: each.read_text() for each in node.data_dir.parent.rglob("rows")}
    if starts == "before the exchange":
        assert (kept, found) == (None, {node.data_dir: "current", scratch.data_dir: "restored"})
    else:
        assert kept is not None
        assert found == {node.data_dir: "restored", kept: "current"}
        assert durable_file_operations.list_replaced_data_dirs(node.data_dir) == (kept.name,)


def test_a_running_server_keeps_its_directory_whoever_has_started_it(node: PostgresConfig, tmp_path: Path) -> None:
    with (
        scratch_of(node).prepare_data_dir_swap() as replace_database,
        server_in(node.data_dir, tmp_path),
    ):
        assert replace_database() is None
    assert (node.data_dir / "rows").read_text() == "current"


def test_a_postmaster_that_exits_while_its_walsenders_are_sought_has_none(
    node: PostgresConfig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A restore in place crashed here, after it had stopped the primary."""
    with server_in(node.data_dir, tmp_path) as server:

        def exits_first(process: psutil.Process) -> list[psutil.Process]:
            server.communicate()
            raise psutil.NoSuchProcess(process.pid)

        (node.data_dir / "postmaster.pid").write_text(f"{server.pid}\n")
        monkeypatch.setattr(psutil.Process, "children", exits_first)
        assert not postmaster.end_walsenders(node, ())
        assert server.returncode == 0


@pytest.mark.slow
async def test_no_background_worker_starts_in_restored_data(node: PostgresConfig) -> None:
    parameters = (("max_worker_processes", "8"),)
    scratch = scratch_of(replace(node, parameters=parameters, bin_dir=node.socket_dir / "bin"))
    pg_ctl, auto = node.socket_dir / "bin" / "pg_ctl", scratch.data_dir / "postgresql.auto.conf"
    pg_ctl.parent.mkdir()
    pg_ctl.write_text(f"#!/bin/sh\ntouch {scratch.room}/log\nexit 1\n")
    pg_ctl.chmod(0o755)
    auto.write_text("")
    with pytest.raises(PostgresError):
        await scratch.start()
    assert "max_worker_processes = '0'" in auto.read_text()


def test_what_a_killed_restore_has_left_is_no_finished_copy(tmp_path: Path) -> None:
    scratch = ScratchServer(CONFIG, tmp_path / "restored")
    (scratch.data_dir / "global").mkdir(parents=True)
    assert not scratch.has_finished_copy()
    (scratch.data_dir / "recovery.signal").touch()
    (scratch.data_dir / "global" / "pg_control").touch()
    assert not scratch.has_finished_copy()
    (scratch.data_dir / "recovery.signal").unlink()
    assert scratch.has_finished_copy()


def test_a_lack_of_space_names_the_copy_that_a_person_has_kept(tmp_path: Path) -> None:
    scratch = ScratchServer(CONFIG, tmp_path / "restoring", kept_room=tmp_path / "restored")
    with pytest.raises(NoRoomForCopy) as refusal:
        scratch.check_free_space(1 << 60)
    assert "earlier restore" not in refusal.value.message
    (tmp_path / "restored").mkdir()
    with pytest.raises(NoRoomForCopy, match="earlier restore") as refusal:
        scratch.check_free_space(1 << 60)
    assert refusal.value.hint_text == "flightmode restore --remove"
