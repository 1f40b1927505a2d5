"""The site of `overload_shop.py` in FastAPI.  Its `def` endpoint needs a place in a pool, as with SQLAlchemy."""

import asyncio
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Final

from fastapi import FastAPI, Header, Response
from fastapi.responses import StreamingResponse

from bench.web.overload_shop import BODY, do_work, parse_work, stream_body
from bench.web.overload_traffic import Work

_POOL_TIMEOUT_S: Final = 30.0
_pool = threading.Semaphore(int(os.environ["SHOP_POOL"]))
app = FastAPI()


@contextmanager
def _take_from_pool() -> Iterator[None]:
    if not _pool.acquire(timeout=_POOL_TIMEOUT_S):
        raise TimeoutError("the pool is exhausted")
    try:
        yield
    finally:
        _pool.release()


def _export(work: Work) -> Iterator[bytes]:
    with _take_from_pool():
        yield from stream_body(work)


@app.get("/health")
def check_health() -> Response:
    return Response(BODY)


@app.get("/poll")
async def wait_for_news(x_work: Annotated[str, Header()]) -> Response:
    await asyncio.sleep(parse_work(x_work).idle_s)
    return Response(BODY)


@app.api_route("/{path:path}", methods=["GET", "POST"])
def show_page(x_work: Annotated[str, Header()]) -> Response:
    work = parse_work(x_work)
    if work.stream_s:
        return StreamingResponse(_export(work))
    with _take_from_pool():
        do_work(work)
    return Response(BODY)
