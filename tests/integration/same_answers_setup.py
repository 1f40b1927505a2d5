"""The setup that `test_same_answers.py` shares with other tests."""

from dataclasses import dataclass
from itertools import count

import pytest

from flightmode.model.backups.undo_row_states import describe_undo_caveats, row_states_to_undo
from flightmode.parts.undo.repair.connect import UndoDatabase
from flightmode.parts.undo.repair.dropped_database import DroppedDatabase
from flightmode.parts.undo.repair.row_repair import RowRepair
from flightmode.parts.undo.repair.transaction_diff import diff_with_before_state, export_after_state
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.postgres.restore.table_restore_outcome import TableRestoreOutcome
from flightmode.postgres.sql.non_utf8_names import build_dbname_argument
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.system.run_program import run_as_postgres
from tests.integration.postgres_server import Node
from tests.integration.table_objects_setup import Pair

_ROOMS = count()
_AS_SHOP = "SET ROLE shop; SET TimeZone = 'Europe/Berlin'; SET search_path = s;"
_FILES = "SELECT relfilenode FROM pg_class WHERE oid = ANY ('{{{}}}'::regclass[])"


@dataclass
class Shop:
    """The database `shop` on both servers.  Its owner has settings, and so has the database."""

    pair: Pair

    async def sql(self, script: str, node: Node | None = None) -> str:
        return await self.pair.sql(f"\\c shop\n{_AS_SHOP}{script}", node)

    async def had(self, script: str) -> None:
        await self.pair.had(f"\\c shop\n{_AS_SHOP}{script}")

    async def dump(self, node: Node) -> list[str]:
        program, where = (
            str(node.config.bin_dir / "pg_dump"),
            build_dbname_argument(node.config, "shop"),
        )
        text = await run_as_postgres(node.config, (program, "--create", where))
        return sorted(each for each in text.splitlines() if "restrict " not in each[:12])

    async def mistake(self, script: str, tables: str, *, overwrite: bool = False) -> RowRepair:
        """Commit a transaction that writes to these tables, and prepare its undo."""
        old, live = (UndoDatabase(each.config, "shop") for each in (self.pair.old, self.pair.today))
        room = live.config.data_dir.parent / f"undo-{next(_ROOMS)}"
        durable_file_operations.create_empty_directory(live.config, room)
        said = await self.sql(f"BEGIN; {script}; SELECT txid_current(); COMMIT;")
        nodes = set(map(int, (await self.sql(_FILES.format(tables))).split()))
        after = await export_after_state(live, room, {int(said.split()[-1])}, nodes)
        found = await diff_with_before_state(old, live, room, after)
        chosen = row_states_to_undo(merge=False, overwrite=overwrite)
        rest = (found.counters, found.orphans, found.large)
        return RowRepair(live, room, chosen, 1, found.changed, (), *rest)

    async def undo_drop(self) -> TableRestoreOutcome:
        await self.pair.sql("DROP DATABASE shop")
        old, live = (UndoDatabase(each.config, "postgres") for each in (self.pair.old, self.pair.today))
        dropped = DroppedDatabase("shop", old, live)
        rows = await dropped.prepare_and_count_rows()
        return await dropped.restore_into_cluster(old.config.data_dir.parent, rows, PointOfNoReturn())


@pytest.fixture
async def shop(pair: Pair) -> Shop:
    await pair.had("""
        CREATE DATABASE shop OWNER shop; REVOKE ALL ON DATABASE shop FROM PUBLIC;
        ALTER DATABASE shop SET TimeZone = 'Europe/Berlin'; ALTER ROLE shop SET search_path = s;
        ALTER DATABASE shop SET extra_float_digits = -3; COMMENT ON DATABASE shop IS 'ours';
    """)
    await Shop(pair).had("CREATE SCHEMA s")
    return Shop(pair)


async def undo(repair: RowRepair) -> list[str]:
    return describe_undo_caveats((await repair.apply(PointOfNoReturn()))[0])
