"""A real server starts on files of settings that are empty, zeroed or random, and admits nobody by mistake."""

from collections.abc import Callable
from pathlib import Path

import pytest

from flightmode.model.postgres.postgres_state import PostgresRole
from tests.integration.guarded_etcd import empty_file, randomize_file, zero_file
from tests.integration.postgres_server import Machine

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.mark.parametrize("damage", [empty_file, zero_file, randomize_file])
async def test_it_starts_unless_its_control_file_is_damaged(damage: Callable[[Path], None]) -> None:
    async with Machine("15") as machine:
        node = await machine.primary()
        await node.stop()
        config = node.config
        locks = (config.data_dir / "postmaster.pid", config.socket_dir / f".s.PGSQL.{config.port}.lock")
        for path in locks:
            path.write_text("1\n")
        for path in (*config.data_dir.glob("*.conf"), *config.log.parent.glob("*.proven"), config.passfile, *locks):
            damage(path)
        seen = await node.start(PostgresRole.PRIMARY, admit=False)
        assert (seen.admits_clients, seen.refused_settings) == (False, ())
        await node.stop()
        damage(config.data_dir / "global/pg_control")
        assert (await node.look()).data is None
