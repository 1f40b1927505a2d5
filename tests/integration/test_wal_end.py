"""The end of a stopped directory's WAL, and what a clone makes of it."""

import signal

import pytest

from flightmode.model.longest_history import Copy
from flightmode.model.lsn import Lsn
from flightmode.model.old_data import OldDataFate
from flightmode.model.postgres_state import PostgresRole, PostgresRunState
from flightmode.postgres.datadir.wal_end import read_local_copy
from tests.integration.postgres_server import Machine

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def test_the_end_is_where_a_recovery_ends(machine: Machine) -> None:
    ams = await machine.primary()
    for last in ("pg_logical_emit_message(true, 'a', repeat('x', 5000000))", "pg_switch_wal()"):
        await ams.sql(f"SELECT {last}")
        await ams.stop(signal.SIGQUIT)
        own = await read_local_copy(ams.config)
        await ams.start(PostgresRole.STANDBY)
        seen = await ams.until("it has replayed all", lambda seen: seen.starved)
        assert (own.history, own.end) == (seen.history, seen.replayed)
        await ams.server.promote()
        await ams.until("it is promoted", lambda seen: seen.run is PostgresRunState.PRIMARY)


async def test_a_clone_marks_the_data_that_was_ahead(machine: Machine) -> None:
    ams = await machine.primary()
    fra = await machine.standby("fra", ams)
    await fra.stop()
    await ams.no_walsenders()
    await ams.sql("CREATE TABLE later ()")

    def judge(_: object, own: Copy | None, leader_end: Lsn) -> OldDataFate:
        assert own is not None
        assert own.end < leader_end
        return OldDataFate.AHEAD

    await fra.server.clone("ams", judge)
    assert len(list(fra.config.data_dir.parent.glob("data.old-*-ahead"))) == 1
