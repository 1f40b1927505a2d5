"""asyncpg at its defaults: a pool that looks up types of its own."""

import asyncio
import sys
from typing import Any

import asyncpg
from rounds import CLIENTS, wait


async def visit(client: Any, number: int) -> None:
    await client.execute(f"SET app.client = '{number}'")
    assert await client.fetchval("SELECT $1::int + 1", number) == number + 1
    async with client.transaction(isolation="serializable"):
        await client.execute("INSERT INTO seen VALUES ('asyncpg', $1)", number)
        assert await client.fetchval("SELECT $1::mood", "happy") == "happy"
        assert tuple(await client.fetchval("SELECT ROW(1, 'a')::pair")) == (1, "a")
        assert len([row async for row in client.cursor("SELECT generate_series(1, 50)")]) == 50
    await client.copy_records_to_table("seen", records=[("asyncpg", number)])
    try:
        await client.fetch("SELECT 1 / 0")
    except asyncpg.DivisionByZeroError:
        assert await client.fetchval("SELECT current_setting('app.client')") == str(number)


async def main() -> None:
    address = {"host": "127.0.0.1", "port": int(sys.argv[1]), "user": "postgres"}
    pool = await asyncpg.create_pool(**address, min_size=CLIENTS, max_size=CLIENTS)
    for _ in range(2):
        clients = [await pool.acquire() for _ in range(CLIENTS)]
        await asyncio.gather(*(visit(client, number) for number, client in enumerate(clients)))
        for client in clients:
            await pool.release(client)
    async with pool.acquire() as client:
        left = "SELECT coalesce(current_setting('app.client', true), '')"
        assert await client.fetchval(left) == "", "the pool has reset it"
    wait()


asyncio.run(main())
