"""The slot that keeps WAL until it is stored, on a real primary and its standby."""

import pytest

from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.wal.position_and_retention_slot import HOLD, LocalWal
from tests.integration.postgres_server import Machine, Node

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def held(node: Node) -> Lsn | None:
    """Return the position from which the slot keeps WAL, or None without the slot."""
    rows = await node.sql("SELECT restart_lsn::text FROM pg_replication_slots WHERE slot_name = %s", HOLD)
    return Lsn.parse(rows[0][0]) if rows else None


async def test_wal_is_held_on_primary_and_standby_and_let_go(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", of=ams)
    written = await LocalWal(ams.config).read_wal_position()
    assert written is not None
    assert await LocalWal(fra.config).read_wal_position() is None
    for _ in range(3):
        await ams.sql("SELECT pg_logical_emit_message(true, 'test', 'x')")
        await ams.sql("SELECT pg_switch_wal()")
    ((reached,),) = await ams.sql("SELECT pg_current_wal_lsn()::text")
    await fra.until("it has all of that", lambda seen: seen.replayed >= Lsn.parse(reached))
    for node in (ams, fra):
        archiving = LocalWal(node.config)
        await archiving.retain_wal(written.position)
        first = await held(node)
        assert first is not None
        await archiving.retain_wal(Lsn.parse(reached))
        assert await held(node) == Lsn.parse(reached)
        await archiving.retain_wal(written.position)
        assert await held(node) == Lsn.parse(reached), "it never goes back"
        await archiving.release_wal()
        await archiving.release_wal()
        assert await held(node) is None
