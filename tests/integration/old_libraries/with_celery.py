"""Celery runs a task, and RedBeat schedules another."""

import os
from pathlib import Path

from celery import Celery

app = Celery("with_celery", broker=os.environ["URL"], backend=os.environ["URL"])


@app.task
def finish(name):
    Path(name).touch()


if __name__ == "__main__":
    from redbeat import RedBeatSchedulerEntry

    RedBeatSchedulerEntry("soon", finish.name, 1, args=["done"], app=app).save()
    finish.delay("other").get()
    assert app.control.ping(timeout=60, limit=1)
