"""SAQ runs a job, and returns its result."""

import asyncio
import os

from saq import Queue


async def finish(_):
    os.mkdir("done")


settings = {"functions": [finish], "queue": Queue.from_url(os.environ["URL"])}

if __name__ == "__main__":
    asyncio.run(settings["queue"].apply("finish"))
