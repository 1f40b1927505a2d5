"""The trial start with an adopted server's settings, which runs before that server is stopped."""

from dataclasses import replace

import pytest

from flightmode.daemon.trial_start import try_starting_postgres
from flightmode.errors import PostgresError
from tests.integration.postgres_server import SMALL, Machine

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def test_what_only_a_start_can_tell_is_told_and_nothing_is_left(machine: Machine) -> None:
    """The running server holds the port, the sockets, and maybe all huge pages."""
    ams = await machine.primary("ams")
    held = (("huge_pages", "on"), ("shared_buffers", "64MB"), ("work_mem", "7MB"))
    good = replace(ams.config, parameters=held)
    await try_starting_postgres(good)
    lost = replace(ams.config, parameters=(*SMALL, ("shared_preload_libraries", "nowhere")))
    with pytest.raises(PostgresError, match='could not access file "nowhere"'):
        await try_starting_postgres(lost)
    assert not list(ams.config.data_dir.parent.glob("*.rehearsal"))
    assert await ams.sql("SELECT 1") == [(1,)]
