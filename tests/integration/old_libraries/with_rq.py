"""RQ runs a scheduled job."""

import os
from datetime import timedelta

from redis import Redis
from rq import Queue

Queue(connection=Redis.from_url(os.environ["URL"])).enqueue_in(timedelta(0), "os.mkdir", "done")
