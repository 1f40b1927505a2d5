"""Makes room in the cache's server, and never drops a key of a queue.

Redis can't do that: `allkeys-*` drops queues, and `volatile-*` drops RQ's jobs and Celery's results
and chords, which expire.  So the server runs with `noeviction`, and the script below evicts.  It
runs inside the server, so no key changes before its deletion, and writers wait for it.
"""

from collections.abc import Iterator
from typing import Final

from flightmode.model.app.cache import EVICTS_ABOVE, QUEUE_DATABASE
from flightmode.parts.cache.blocking_connection import BlockingCacheConnection
from flightmode.program_files import render_program

QUEUE_PREFIXES: Final = ("rq:", "redbeat:", "arq:", "saq:", "dramatiq:", "huey.", "bull:", "django_q:")
"""The beginnings of the keys of RQ, of Celery's scheduler RedBeat, and of other task queues."""
QUEUE_WORDS: Final = ("_kombu.", "unacked", "celery-task-meta-", "celery-taskset-meta-", "chord-unlock-")
"""Parts of the keys of Celery, whose `global_keyprefix` may precede them."""

_EVERY_S: Final = 0.02
_IDLE_S: Final = 0.1
"""The pause after a round that found nothing to evict, or a nearly empty server."""


def _format_lua_list(texts: tuple[str, ...]) -> str:
    return "{" + ", ".join(f"'{each}'" for each in texts) + "}"


IS_OF_QUEUE: Final = render_program(
    __file__, "is_of_queue.lua", prefixes=_format_lua_list(QUEUE_PREFIXES), words=_format_lua_list(QUEUE_WORDS)
)
"""Defines a Lua function that knows a queue's key by its name or its type."""

_SCRIPT: Final = render_program(
    __file__, "eviction.lua", define_is_of_queue=IS_OF_QUEUE, evicts_above=EVICTS_ABOVE, queue_database=QUEUE_DATABASE
)


def evict_keys(connection: BlockingCacheConnection, policy: str) -> float:
    """Run one round of `cache.eviction`, and return the seconds until the next.  Raises OSError."""
    if policy == "noeviction":
        return _IDLE_S
    dropped = int(connection.send_command("EVAL", _SCRIPT, "0", *policy.split("-")))
    if dropped < 0:
        return _IDLE_S
    return 0.0 if dropped else _EVERY_S


def keep_evicting(connection: BlockingCacheConnection, policy: str) -> Iterator[float]:
    """Evict cached values whenever the server fills up.  Yields each pause, for ever.  Raises OSError."""
    while True:
        yield evict_keys(connection, policy)
