"""The settings of `postgres.tune`, on real servers."""

from dataclasses import replace

import pytest

from flightmode.model.postgres_state import PostgresRole
from flightmode.model.postgres_tuning import add_tuned_settings
from flightmode.postgres.health.slow_statements import slowest_statements
from flightmode.postgres.server import PostgresServer
from tests.integration.postgres_server import Machine

pytestmark = [pytest.mark.integration, pytest.mark.slow]

TUNED = tuple(add_tuned_settings({}).items())
BUFFERS = "SHOW shared_buffers"


async def test_a_resized_node_gets_other_buffers_at_its_next_start_and_asks_for_no_restart(machine: Machine) -> None:
    ams = await machine.primary(parameters=TUNED, buffers_mb=192)
    await ams.server.close()
    ams.server = PostgresServer(replace(ams.config, buffers_mb=128))
    await ams.server.apply_settings()
    assert await ams.sql("SELECT name FROM pg_file_settings WHERE error IS NOT NULL") == []
    assert (await ams.observe()).pending_restart == ()
    assert await ams.sql(BUFFERS) == [("192MB",)]
    await ams.stop()
    await ams.start(PostgresRole.PRIMARY)
    assert await ams.sql(BUFFERS) == [("128MB",)]


async def test_a_smaller_standby_has_its_own_buffers_even_if_its_settings_are_refused(machine: Machine) -> None:
    ams = await machine.primary(parameters=TUNED, buffers_mb=192)
    fra = await machine.standby("fra", ams, parameters=(*TUNED, ("work_mem", "16 megs")), buffers_mb=128)
    assert (await fra.observe()).refused_settings
    assert await fra.sql(BUFFERS) == [("128MB",)]


async def test_queries_are_counted_without_an_extension_and_without_passwords(machine: Machine) -> None:
    ams = await machine.primary(parameters=TUNED)
    await ams.sql("CREATE ROLE anna PASSWORD 'of anna'; SELECT count(*) AS counted FROM pg_class")
    assert any("AS counted" in each.text for each in (await slowest_statements(ams.config)).slowest)
    texts = (ams.config.data_dir / "pg_stat_tmp" / "pgss_query_texts.stat").read_bytes()
    assert (b"AS counted" in texts, b"of anna" in texts) == (True, False)
    assert await ams.sql("SELECT pg_has_role('app', 'pg_read_all_stats', 'member')") == [(False,)]
