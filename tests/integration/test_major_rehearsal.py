"""A copy is upgraded beside the node's own server, which notices nothing."""

from dataclasses import replace

import pytest

from flightmode.model.postgres.postgres_state import PostgresRole
from flightmode.parts.staging.postgres.remove_production_secrets import run_psql_script
from flightmode.postgres.major_upgrade.rehearsal import upgrade_copy
from flightmode.postgres.restore.run_superuser_queries import query_catalogs
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.system import postmaster
from flightmode.postgres.system.run_program import run_as_postgres
from tests.integration.major_steps import programs
from tests.integration.postgres_server import Machine, need
from tests.integration.stored_origins import create_origins_sql

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SEEN = """
SELECT current_setting('server_version_num')::int / 10000, current_setting('archive_mode'),
  current_setting('listen_addresses') = '', (SELECT count(*) FROM public.rows)"""


async def test_the_copy_serves_the_new_version_and_leaves_nothing() -> None:
    need("18")
    async with Machine("15") as machine:
        ams = await machine.primary()
        await run_psql_script(ams.config, "postgres", create_origins_sql())
        await ams.sql("CREATE TABLE rows AS SELECT generate_series(1, 100)")
        await ams.stop()
        own = ams.config
        copy = ScratchServer(own, own.data_dir.with_name("trial"))
        await copy.reset_directories()
        try:
            await run_as_postgres(own, ("cp", "-aT", str(own.data_dir), str(copy.data_dir)))
            await ams.start(PostgresRole.PRIMARY)
            pid = ams.pid
            await copy.start()
            assert await upgrade_copy(copy, own, 18, programs, lambda each: pytest.fail(each.text)) > 0
            new = replace(own, data_dir=copy.data_dir, socket_dir=copy.room)
            assert await query_catalogs(new, "postgres", SEEN) == [(18, "off", True, 100)]
        finally:
            await copy.remove()
        assert not copy.room.exists()
        assert not postmaster.list_processes(copy.data_dir)
        assert (ams.pid, (await ams.sql(SEEN))[0][0]) == (pid, 15)
