"""SAQ runs a job, and returns its result."""

import asyncio
import os

from saq import Queue


async def finish(_):
    os.mkdir("done")


settings = {"functions": [finish], "queue": Queue.from_url(os.environ["URL"])}


async def apply():
    # A worker's first sweep aborts a job that it has just dequeued.  After this one, SAQ allows none for a minute.
    await settings["queue"].sweep()
    await settings["queue"].apply("finish")


if __name__ == "__main__":
    asyncio.run(apply())
