"""Places orders until it is told to end (SIGTERM), whatever happens to the database."""

import asyncio
import os
import signal

import asyncpg
from asyncpg.exceptions import SerializationError, TransactionResolutionUnknownError

ending = False


def end(*_: object) -> None:
    global ending
    ending = True


signal.signal(signal.SIGTERM, end)


async def place(shop: asyncpg.Connection, order: int) -> None:
    async with shop.transaction():
        await shop.execute("INSERT INTO asyncpg_orders (id) VALUES ($1)", order)
        await shop.execute("UPDATE asyncpg_stock SET pieces = pieces - 1")


async def is_placed(shop: asyncpg.Connection, order: int) -> bool:
    return await shop.fetchval("SELECT 1 FROM asyncpg_orders WHERE id = $1", order) is not None


async def place_surely(shop: asyncpg.Connection, order: int) -> None:
    while True:
        try:
            return await place(shop, order)
        except SerializationError:
            continue  # Rolled back by a failover.
        except TransactionResolutionUnknownError:
            if await is_placed(shop, order):
                return None


async def main() -> None:
    shop = await asyncpg.connect(os.environ["DATABASE_URL"])
    await shop.execute("CREATE TABLE asyncpg_orders (id bigint PRIMARY KEY)")
    await shop.execute("CREATE TABLE asyncpg_stock AS SELECT 0 AS pieces")
    placed = 0
    while not ending:
        await place_surely(shop, placed)
        placed += 1
        await asyncio.sleep(0.01)
    await shop.close()
    print(placed)


asyncio.run(main())
