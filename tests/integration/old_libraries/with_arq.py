"""arq runs a job, and returns its result."""

import asyncio
import os

from arq.connections import RedisSettings, create_pool


async def finish(_):
    os.mkdir("done")


settings = {"functions": [finish], "redis_settings": RedisSettings.from_dsn(os.environ["URL"])}


async def enqueue():
    pool = await create_pool(settings["redis_settings"])
    await (await pool.enqueue_job("finish")).result()


if __name__ == "__main__":
    asyncio.run(enqueue())
