"""The mark of a standby that was ahead belongs to its data directory (FM633)."""

import pytest

from flightmode.model.postgres.postgres_state import PostgresRole, PostgresRunState
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.postgres.server import PostgresServer
from tests.integration.postgres_server import Machine

pytestmark = [pytest.mark.integration, pytest.mark.slow]

END = Lsn(1 << 33)


async def test_it_outlives_the_agent_and_ends_with_a_clone_or_a_promotion(machine: Machine) -> None:
    fra = await machine.standby("fra", await machine.primary())
    mark = fra.config.data_dir / "flightmode.ahead"
    await fra.server.mark_ahead(END)
    assert (await fra.observe()).ahead_until == END
    await fra.server.detach()
    await fra.stop()
    await fra.server.close()
    fra.server = PostgresServer(fra.config)
    assert (await fra.observe()).ahead_until == END
    mark.unlink()
    await fra.server.mark_ahead(END)
    assert (await fra.observe()).ahead_until == END, "a stopped server is marked too"
    mark.write_bytes(b"\0" * 8)
    assert (await fra.observe()).ahead_until == NOWHERE
    await fra.server.clone("ams")
    assert (await fra.observe()).ahead_until is None
    mark.mkdir()
    assert (await fra.observe()).is_mark_unread
    mark.rmdir()
    await fra.start(PostgresRole.STANDBY)
    await fra.server.mark_ahead(END)
    await fra.server.promote()
    await fra.until("it is a primary", lambda seen: seen.run is PostgresRunState.PRIMARY)
    await fra.server.prepare_primary(("ams",))
    assert not mark.exists()
