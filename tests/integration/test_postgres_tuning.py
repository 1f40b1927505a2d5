"""The settings of `postgres.tune`, on real servers."""

import signal
from dataclasses import replace

import pytest

from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.model.postgres_tuning import add_tuned_settings
from flightmode.postgres.health.slow_statements import slowest_statements
from flightmode.postgres.major_upgrade.workspace import UpgradeWorkspace
from flightmode.postgres.server import PostgresServer
from tests.integration.major_steps import of
from tests.integration.postgres_replication_setup import detached, promoted
from tests.integration.postgres_server import Machine, need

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
    await ams.sql("CREATE ROLE anna PASSWORD 'of anna'; ALTER ROLE anna PASSWORD 'of anna, too'")
    await ams.sql("CREATE SUBSCRIPTION far CONNECTION $$password='of anna'$$ PUBLICATION far WITH (connect = false)")
    await ams.sql("SELECT count(*) AS counted FROM pg_class")
    assert any("AS counted" in each.text for each in (await slowest_statements(ams.config)).slowest)
    texts = (ams.config.data_dir / "pg_stat_tmp" / "pgss_query_texts.stat").read_bytes()
    assert (b"AS counted" in texts, b"of anna" in texts) == (True, False)
    assert await ams.sql("SELECT pg_has_role('app', 'pg_read_all_stats', 'member')") == [(False,)]


async def test_a_crashed_primary_that_comes_back_smaller_is_rewound(machine: Machine) -> None:
    """pg_rewind first recovers it, with the settings in its data directory."""
    ams = await machine.primary(parameters=TUNED, buffers_mb=192)
    fra = await machine.standby("fra", ams, parameters=TUNED)
    await detached(fra)
    await ams.sql("CREATE TABLE lost ()")
    await ams.stop(signal.SIGKILL)
    await promoted(fra)
    await ams.server.close()
    ams.server = PostgresServer(replace(ams.config, buffers_mb=128))
    conf = ams.config.data_dir / "flightmode.conf"
    more_than_there_is = conf.read_text().replace("'192MB'", "'4000GB'")
    assert "4000GB" in more_than_there_is
    conf.write_text(more_than_there_is)
    await ams.server.rewind("fra")
    await ams.start(PostgresRole.STANDBY, following=fra)
    assert await ams.sql(BUFFERS) == [("128MB",)]


async def test_a_major_upgrade_leaves_no_password_among_the_counted_queries() -> None:
    """pg_upgrade creates each role and user mapping again, on a server with the same libraries."""
    need("18")
    async with Machine("15") as machine:
        ams = await machine.primary(parameters=TUNED)
        await ams.sql(
            "CREATE FOREIGN DATA WRAPPER far; CREATE SERVER far FOREIGN DATA WRAPPER far;"
            "CREATE USER MAPPING FOR app SERVER far OPTIONS (password 'of anna')"
        )
        await of(ams).prepare(18)
        await ams.stop()
        await of(ams).upgrade()
        texts = (UpgradeWorkspace(ams.config).beside / "pg_stat" / "pg_stat_statements.stat").read_bytes()
        assert (b"SCRAM-SHA-256$" in texts, b"of anna" in texts) == (False, False)
