"""Reads kombu's bindings, which say to which queues an exchange delivers a task.

A task that a worker holds is stored with its *route*, which is its exchange and its routing key, and not with its
queue.  Source: kombu's `transport/redis.py` and `transport/virtual/exchange.py`.
"""

import json
import re
from typing import Final

from flightmode.parts.cache.blocking_connection import BlockingCacheConnection

BINDINGS: Final = "_kombu.binding."
"""Begins the key of an exchange's set of bindings."""
USUAL_SEPARATOR: Final = "\x06\x16"


def list_bindings(connection: BlockingCacheConnection, key: str, separator: str) -> list[list[str]]:
    """Return the routing key, the pattern and the queue of each binding of one exchange.  Raises OSError."""
    bindings = (member.split(separator) for member in connection.send_command("SMEMBERS", key))
    return [binding for binding in bindings if len(binding) == 3]


def resolve_route(connection: BlockingCacheConnection, prefix: str, separator: str, route: str) -> set[str]:
    """Return the queues of a route, which is two values of JSON with a comma between them.  Raises OSError."""
    try:
        exchange, routing_key = json.loads(f"[{route}]")
        if not exchange:
            return {routing_key}
        bindings = list_bindings(connection, f"{prefix}{BINDINGS}{exchange}", separator)
        return {
            queue
            for bound_key, pattern, queue in bindings
            if (re.match(pattern, routing_key) if pattern else bound_key == routing_key)
        }
    except ValueError, re.PatternError:
        return set()
