"""`python -m flightmode.daemon.cache_evictor DIRECTORY`: evicts for the cache's server beside it.

It runs for as long as the server does.  So it loads neither asyncio nor `store/codec.py`, which
would double its memory.
"""

import json
import ssl
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

from flightmode.model.app.cache import EVICTION, NODE, SETTINGS
from flightmode.parts.cache.blocking_connection import BlockingCacheConnection, connect_blocking
from flightmode.parts.cache.eviction import keep_evicting
from flightmode.parts.cache.flush_guard import guard_queues
from flightmode.path_exists import path_exists
from flightmode.signals import reset_signals

_AGAIN_S: Final = 0.25

Rounds = Iterator[float]
"""Work without an end.  After each round, it yields the seconds until the next."""


@contextmanager
def log_in_to_own_server(directory: Path) -> Iterator[BlockingCacheConnection]:
    """Log in with the password and the certificates of this moment.  Raises OSError."""
    settings = json.loads((directory / SETTINGS).read_bytes())
    tls = ssl.create_default_context(cafile=directory / "tls" / "ca.crt")
    tls.load_cert_chain(directory / "tls" / "peer.pem")
    with connect_blocking(settings["host"], settings["cache"]["server_port"], tls) as connection:
        connection.send_command("AUTH", NODE, dict(settings["passwords"])[NODE])
        yield connection


def _run_with_reconnect(directory: Path, work: Callable[[BlockingCacheConnection], Rounds]) -> Rounds:
    told = ""
    while True:
        try:
            with log_in_to_own_server(directory) as connection:
                yield from work(connection)
        except OSError as failure:
            if str(failure) != told:
                print(f"eviction waits for the server: {failure}", file=sys.stderr)
            told = str(failure)
        yield _AGAIN_S


def evict_when_full(directory: Path) -> NoReturn:
    """Evict cached values whenever this server is a primary that fills up.

    It also keeps `cache.clear()` from erasing a queue.  Each of the two has its own connection, so
    that an error in one does not stop the other.
    """
    # In the middle of an upgrade the file may be missing.  The server then still evicts by itself.
    path = directory / EVICTION
    policy = path.read_text().strip() if path_exists(path) else "noeviction"
    works = (partial(keep_evicting, policy=policy), guard_queues)
    due_s = {_run_with_reconnect(directory, each): 0.0 for each in works}
    while True:
        rounds = min(due_s, key=due_s.__getitem__)
        time.sleep(max(0.0, due_s[rounds] - time.monotonic()))
        due_s[rounds] = next(rounds) + time.monotonic()


if __name__ == "__main__":
    reset_signals()
    evict_when_full(Path(sys.argv[1]))
