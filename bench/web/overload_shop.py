"""The WSGI site of `overload.py`.  Each page does what the request's header X-Work says (`overload_traffic.Work`).

So the clients draw the pages' times, and all sides get the same ones.  An entry does not read that header.
"""

import json
import threading
import time
from collections.abc import Iterable, Iterator
from typing import Final
from wsgiref.types import StartResponse, WSGIEnvironment

from bench.web.overload_traffic import Work

BODY: Final = b"ok\n"
_CHUNK_S: Final = 0.25
_processor = threading.Lock()
_thread = threading.local()


def parse_work(header: str | None) -> Work:
    """A health check has no header, and does nothing."""
    return Work(**json.loads(header or "{}"))


def do_work(work: Work) -> None:
    """Do all that comes before the response, except for the idle time."""
    time.sleep(max(0.0, work.stall_ends_wall_s - time.time()) + work.wait_s)
    if work.query_s is not None:
        _run_query(work.query_s)
    if work.compute_s:
        with _processor:
            time.sleep(work.compute_s)
    burnt_s = time.thread_time() + work.burn_s
    while time.thread_time() < burnt_s:
        sum(number * number for number in range(10_000))


def stream_body(work: Work) -> Iterator[bytes]:
    for _ in range(round(work.stream_s / _CHUNK_S)):
        yield BODY
        time.sleep(_CHUNK_S)


def _run_query(seconds: float) -> None:
    """Each thread keeps its connection to the proxy.  The import is late because most cases have no database."""
    import psycopg

    if not hasattr(_thread, "connection") or _thread.connection.closed:
        _thread.connection = psycopg.connect(autocommit=True)
    if seconds:
        _thread.connection.execute("SELECT count(*), pg_sleep(%s) FROM products", [seconds])
    else:
        _thread.connection.execute("SELECT name FROM products WHERE id = 1")


def wsgi(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
    work = parse_work(environ.get("HTTP_X_WORK"))
    environ["wsgi.input"].read()
    time.sleep(work.idle_s)
    do_work(work)
    if work.stream_s:
        start_response("200 OK", [])
        return stream_body(work)
    start_response("200 OK", [("Content-Length", str(len(BODY)))])
    return [BODY]
