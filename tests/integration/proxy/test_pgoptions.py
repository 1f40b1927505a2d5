"""`flightmode deploy` sets a migration's `lock_timeout` through PGOPTIONS."""

from contextlib import ExitStack

import psycopg
import pytest
from psycopg.errors import LockNotAvailable

from bench.harness.postgres_servers import HOST, Server
from tests.integration.proxy.in_process import in_process
from tests.integration.server_dirs import room

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def test_the_timeout_holds_only_for_the_migration(monkeypatch: pytest.MonkeyPatch) -> None:
    with room("fm-proxy-") as base, ExitStack() as stack:
        server = Server(base, "ams", method="trust")
        server.create()
        stack.callback(server.kill)
        server.start()
        proxy = stack.enter_context(in_process(server.port))
        address = f"host={HOST} port={proxy.port} user=postgres dbname=postgres"
        customer = stack.enter_context(psycopg.connect(address, autocommit=True))
        monkeypatch.setenv("PGOPTIONS", "-c lock_timeout=100")
        migration = stack.enter_context(psycopg.connect(address, autocommit=True))
        customer.execute("CREATE TABLE hats ()")
        with customer.transaction():
            customer.execute("SELECT FROM hats")
            with pytest.raises(LockNotAvailable):
                migration.execute("ALTER TABLE hats ADD size int")
        migration.execute("ALTER TABLE hats ADD size int")
        assert customer.execute("SHOW lock_timeout").fetchone() == ("0",)
