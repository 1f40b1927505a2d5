"""Dramatiq runs a task."""

import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker

# The default middleware would open a port for Prometheus.
dramatiq.set_broker(RedisBroker(url=os.environ["URL"], middleware=[]))


@dramatiq.actor
def finish():
    os.mkdir("done")


if __name__ == "__main__":
    finish.send()
