"""Our connections read any JSON, and leave nothing behind: an agent opens one each second."""

import gc

import pytest

from flightmode.postgres.sql.login import connect
from tests.integration.postgres_server import Machine

pytestmark = [pytest.mark.integration, pytest.mark.slow]

DOCUMENTS = r"SELECT to_json(E'caf\xe9'::text), to_jsonb('café'::text), ARRAY['[1]'::json]"


async def test_a_connection_reads_any_json_and_leaves_no_object(machine: Machine) -> None:
    config = (await machine.primary()).config
    where = f"host={config.socket_dir} port={config.port} user=postgres"
    async with await connect(where) as link:
        await link.execute("CREATE DATABASE raw ENCODING SQL_ASCII LOCALE 'C' TEMPLATE template0")

    async def count_objects_after(connections: int) -> int:
        for _ in range(connections):
            async with await connect(where, dbname="raw") as link:
                row = await (await link.execute(DOCUMENTS.encode())).fetchone()
                assert row == ("caf\N{REPLACEMENT CHARACTER}", "café", [[1]])
        gc.collect()
        return len(gc.get_objects())

    before = await count_objects_after(3)
    assert await count_objects_after(30) - before < 150
