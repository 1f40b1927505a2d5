"""Writes `data.tar.xz`: a data directory whose WAL has 128 replication origins, and a receipt for batch 1.

`data.json` has the proxy's questions from before and after that commit.
"""

import asyncio
import sys
from pathlib import Path

import psycopg
from small_cluster import save_folder, shrink, use_all_origins

from flightmode.model.replication_origins import NAMES
from flightmode.postgres.proxy_library.private_copy import bin_dir_with_library
from tests.integration.postgres_server import FLAVOURS, Machine


def build_question(connection):
    session = connection.info.parameter_status("flightmode.session").split()[0]
    return session + connection.info.parameter_status("flightmode.wal")


async def write(into):
    async with Machine("15") as machine:
        primary = await machine.primary(bin_dir=bin_dir_with_library(FLAVOURS["15"].bin_dir))
        server = primary.config
        await shrink(primary)
        await primary.sql("CREATE TABLE orders (batch int, id int)")
        await primary.sql("SELECT pg_switch_wal()")
        await primary.sql("CHECKPOINT")
        await use_all_origins(primary, NAMES)
        login = f"host={server.socket_dir} port={server.port} user=postgres dbname=postgres"
        options = "-c local_preload_libraries=flightmode_1 -c flightmode.receipts=on"
        with psycopg.connect(login, options=options, autocommit=True) as connection:
            before = build_question(connection)
            connection.execute("INSERT INTO orders SELECT 1, generate_series(1, 200)")
            after = build_question(connection)
        await primary.stop()
        for path in sorted((server.data_dir / "pg_wal").glob("?" * 24))[:1]:
            path.unlink()  # The WAL of initdb.
        save_folder(server.data_dir, into / "data", {"before": before, "after": after})


asyncio.run(write(Path(sys.argv[1])))
