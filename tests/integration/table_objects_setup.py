"""The setup that `test_table_objects.py` shares with other tests."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest

from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.operations.backups.restore_tables import copy_restored_tables
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.postgres.restore.table_restore_outcome import TableRestoreOutcome
from flightmode.postgres.restore.tables import TableRestore
from flightmode.postgres.sql.non_utf8_names import build_dbname_argument
from flightmode.postgres.system.run_program import run_as_postgres
from tests.integration.postgres_server import SMALL, Machine, Node, need


@dataclass
class Pair:
    """The cluster's server, and the one with the restored moment."""

    today: Node
    old: Node

    @property
    def tables(self) -> TableRestore:
        return TableRestore(self.today.config, self.old.config, self.old.config.data_dir.parent)

    async def sql(self, script: str, node: Node | None = None) -> str:
        """Run a script as a user who pastes it into psql does."""
        config = (node or self.today).config
        psql = (
            config.bin_dir / "psql",
            build_dbname_argument(config, "postgres"),
            "-XqAt",
            "-vON_ERROR_STOP=1",
        )
        file = config.data_dir.parent / "script.sql"
        await asyncio.to_thread(file.write_text, script)
        return (await run_as_postgres(config, [*map(str, psql), f"-f{file}"])).strip()

    async def had(self, script: str) -> None:
        await self.sql(script, self.old)
        await self.sql(script)

    async def dump(self) -> list[str]:
        """Return today's schema and rows, without the lines that differ in each dump."""
        config = self.today.config
        text = await run_as_postgres(
            config, (str(config.bin_dir / "pg_dump"), build_dbname_argument(config, "postgres"))
        )
        return [each for each in text.splitlines() if "restrict " not in each[:12]]

    async def restore(self, *names: str, into: str | None = None) -> TableRestoreOutcome:
        (outcome,) = await copy_restored_tables(self.tables, names, None, into, PointOfNoReturn())
        return outcome


@pytest.fixture(params=["15", pytest.param("18", marks=pytest.mark.slow), pytest.param("19", marks=pytest.mark.slow)])
async def pair(request: pytest.FixtureRequest) -> AsyncIterator[Pair]:
    need(request.param)
    async with Machine(request.param) as machine:
        logical = (*SMALL, ("wal_level", "logical"))
        nodes = [machine.node(name, parameters=logical) for name in ("ams", "fra")]
        for node in nodes:
            await machine.unpack(node.config.data_dir)
            await node.start(PostgresRole.PRIMARY)
        made = Pair(*nodes)
        await made.had("CREATE ROLE shop; CREATE ROLE clerk; CREATE ROLE temp;")
        yield made
