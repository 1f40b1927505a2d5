"""The application servers of `overload.py`."""

from dataclasses import dataclass, replace
from typing import Final

from flightmode.parts.app.project.draft.django import build_wsgi_command

_WSGI: Final = "bench.web.overload_shop:wsgi"
_BIND: Final = "--bind $HOST:$PORT"
_UVICORN: Final = "uvicorn --host $HOST --port $PORT --no-access-log"


@dataclass(frozen=True, slots=True)
class Server:
    name: str
    command: str
    """For a shell that has $HOST, $PORT and $BENCH, which is this directory."""
    processes: int
    slots: int
    """How many pages it runs at once: its threads, or the size of its pool."""
    declared_threads: int = 0
    """What ce759504 reads from the command.  With 0 it has no lanes."""
    gunicorn_conf: str = ""
    is_async: bool = False

    @property
    def is_synchronous(self) -> bool:
        return self.slots == self.processes


def build_gunicorn(name: str, workers: int, threads: int) -> Server:
    command = f"gunicorn {_WSGI} {_BIND} --workers {workers} --threads {threads} --timeout 60"
    return Server(name, command, workers, workers * threads, declared_threads=workers * threads)


def build_fastapi(name: str, pool: int) -> Server:
    return Server(name, f"{_UVICORN} bench.web.overload_shop_fastapi:app", 1, pool, is_async=True)


def build_node(name: str, pool: int) -> Server:
    return Server(name, 'node "$BENCH/overload_shop.js" $HOST $PORT', 1, pool, is_async=True)


def add_socketio(server: Server) -> Server:
    """Return the server in one process, as python-socketio's manual runs it."""
    if server.is_async:
        return replace(server, command=f"{_UVICORN} --factory bench.web.overload_shop_socketio:build_asgi")
    threaded = build_gunicorn(server.name, workers=1, threads=100)
    return replace(threaded, command=threaded.command.replace(_WSGI, "'bench.web.overload_shop_socketio:build_wsgi()'"))


THREADS: Final = Server("threads", build_wsgi_command(_WSGI).replace("127.0.0.1", "$HOST"), 2, 50, declared_threads=50)
SYNC: Final = build_gunicorn("sync", workers=2, threads=1)
FASTAPI: Final = build_fastapi("fastapi", pool=15)
NODE: Final = build_node("node", pool=15)
CONF: Final = Server("conf", f"gunicorn {_WSGI} {_BIND}", 2, 50, gunicorn_conf="workers = 2\nthreads = 25\n")
PROCFILE: Final = Server(
    "procfile", f"gunicorn {_WSGI} {_BIND} --workers 2", 2, 50, declared_threads=2, gunicorn_conf="threads = 25\n"
)
SERVERS: Final = {server.name: server for server in (THREADS, SYNC, FASTAPI, NODE, CONF, PROCFILE)}
