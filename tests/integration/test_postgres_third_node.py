"""The third database node in a failover: it is neither the old primary nor the new one."""

import signal

import pytest

from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from tests.integration.postgres_server import Machine

pytestmark = pytest.mark.integration


@pytest.mark.slow
async def test_a_standby_that_crashed_ahead_of_the_new_primary_is_rewound(machine: Machine) -> None:
    """pg_rewind can't recover a directory with `standby.signal`, so the rewind removes it."""
    ams = await machine.primary("ams")
    await ams.sql("CREATE TABLE rows AS SELECT generate_series(1, 1000) AS i")
    fra, lhr = await machine.standby("fra", ams), await machine.standby("lhr", ams)
    seen = await ams.observe()
    await fra.until("it has all", lambda standby: standby.replayed >= seen.position)
    await fra.server.detach()
    await fra.until("no receiver is left", lambda standby: standby.receiver is None)
    await ams.sql("DELETE FROM rows")
    seen = await ams.observe()
    await lhr.until("it has that too", lambda standby: standby.replayed >= seen.position)
    for node in (lhr, ams):
        await node.stop(signal.SIGKILL)

    await fra.server.promote()
    await fra.until("it is a primary", lambda server: server.run is PostgresRunState.PRIMARY)
    await fra.server.prepare_primary(("ams", "lhr"))
    await lhr.server.rewind("fra")
    await lhr.start(PostgresRole.STANDBY, fra)
    await lhr.until("it streams", lambda seen: bool(seen.receiver and seen.receiver.streaming))
    assert await lhr.sql("SELECT count(*) FROM rows") == [(1000,)]
