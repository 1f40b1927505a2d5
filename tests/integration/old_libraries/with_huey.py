"""Huey runs a scheduled task."""

import os

from huey import RedisHuey

huey = RedisHuey(url=os.environ["URL"])
finish = huey.task()(os.makedirs)

if __name__ == "__main__":
    finish.schedule(("done",), delay=1)
