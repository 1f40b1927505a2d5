"""A real standby fails to start, and only damaged files count as the cause."""

import asyncio
import os
import shutil
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from flightmode.decide.damaged_data import is_failure_caused_by_data
from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from tests.integration.guarded_etcd import empty_file, randomize_file, zero_file
from tests.integration.postgres_server import Machine, Node
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def flip_byte(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[40] ^= 0xFF
    path.write_bytes(content)


def forbid_access(path: Path) -> None:
    path.chmod(0o000)


CAUSES: tuple[tuple[Callable[[Path], None], str, bool], ...] = (
    (zero_file, "global/pg_control", True),
    (empty_file, "global/pg_control", True),
    (flip_byte, "global/pg_control", True),
    (randomize_file, "global/pg_control", True),
    (os.unlink, "global/pg_control", True),
    (zero_file, "PG_VERSION", True),
    (zero_file, "pg_logical/replorigin_checkpoint", True),
    (zero_file, "pg_replslot/reports/state", True),
    (empty_file, "pg_xact/0000", True),
    (zero_file, "base/5/1259", True),
    (os.rmdir, "pg_notify", True),
    (forbid_access, "global/pg_control", False),
    (forbid_access, "pg_logical/replorigin_checkpoint", False),
    (forbid_access, "pg_xact/0000", False),
)


async def is_data_blamed(standby: Node, primary: Node) -> bool:
    view = await standby.look()
    if view.data is not None:
        await standby.launch(PostgresRole.STANDBY, primary)
        view = await standby.until("it exits", lambda now: now.run is PostgresRunState.STOPPED)
        assert view.failure is not None
    return view.failure is not None and is_failure_caused_by_data(view.failure)


async def test_damaged_files_are_blamed_and_missing_permissions_are_not(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", of=ams)
    await fra.sql("SELECT pg_create_physical_replication_slot('reports')")
    await ams.sql("CHECKPOINT")
    await ams.sql("CREATE TABLE orders ()")
    await until(lambda: fra.sql("SELECT 1 FROM pg_class WHERE relname = 'orders'"), "the standby has the table")
    await fra.sql("CHECKPOINT")
    await fra.stop(signal.SIGQUIT)
    data_dir = fra.config.data_dir
    intact = data_dir.rename(data_dir.with_name("intact"))
    for damage, name, is_damage in CAUSES:
        await asyncio.to_thread(subprocess.run, ["cp", "-a", intact, data_dir], check=True)
        damage(data_dir / name)
        assert await is_data_blamed(fra, ams) == is_damage, (damage, name)
        shutil.rmtree(data_dir)


async def test_a_timeline_history_of_random_bytes_is_blamed() -> None:
    async with Machine("15") as machine:
        ams = await machine.primary()
        fra = await machine.standby("fra", of=ams)
        await fra.sql("SELECT pg_promote()")
        await fra.stop()
        randomize_file(fra.config.data_dir / "pg_wal/00000002.history")
        assert (await fra.look()).history is None
        assert await is_data_blamed(fra, ams)
