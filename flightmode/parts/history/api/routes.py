"""`/record`: what this node has recorded about the cluster."""

import asyncio
import math
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Final

from pydantic import BaseModel
from starlette.requests import Request
from starlette.responses import Response

from flightmode.api.endpoint import GET, Endpoint, RecordBody, Route
from flightmode.api.server.auth import OWNER_OR_DEPUTY, WITNESS
from flightmode.errors import RecordUnavailable, RequestWrong
from flightmode.model.monitoring import history_record
from flightmode.model.monitoring.history_record import (
    HistoryPage,
    HistorySeries,
    RecorderStatus,
    SamplesPage,
    UptimePage,
)
from flightmode.model.text.time_units import HOUR_S
from flightmode.parts.history.api.state_change_buffer import ChangeTracker
from flightmode.parts.history.recorder.reader import MOST_POINTS, RecordReader
from flightmode.store import codec

_MOST_WAITING: Final = 32
LAST_S: Final = 1e11
"""Later than any real time, and earlier than a time in milliseconds."""


class RecordAnswer(RecordBody[HistoryPage]):
    """The answer of GET /record."""


class SamplesAnswer(RecordBody[SamplesPage]):
    """The answer of GET /record/samples."""


class SeriesAnswer(RecordBody[HistorySeries]):
    """The answer of GET /record/series."""


class UptimeAnswer(RecordBody[UptimePage]):
    """The answer of GET /record/uptime."""


class LatestAnswer(RecordBody[RecorderStatus]):
    """The answer of GET /record/latest."""


_PERIOD: Final = (
    ("from", "The start, in Unix time. The default is an hour before `to`."),
    ("to", "The end, in Unix time. The default is now."),
)
_PAGED: Final = (*_PERIOD, ("after", "The `after` of the previous page."))


def _build_get_endpoint(path: str, summary: str, answer: type[BaseModel], *queries: tuple[str, str]) -> Endpoint:
    answers = {200: "It has this node's time. It does not need etcd."}
    answers |= {400: "A parameter is wrong."} if queries else {}
    answers |= {503: "The record can't be read."}
    name = path[1:].replace("/", "_")
    return GET(path, name, summary, answers, answer, None, queries, live=True, admits=OWNER_OR_DEPUTY | WITNESS)


_GET_RECORD: Final = _build_get_endpoint(
    history_record.PATH,
    "What this node has recorded: events, what customers got, and the clocks' differences.",
    RecordAnswer,
    *_PAGED,
    ("counts", "With `all`, also the counts of proxies and entries that have no failure."),
)
_GET_SAMPLES: Final = _build_get_endpoint(
    history_record.SAMPLES_PATH, "The samples, one for each 10 s.", SamplesAnswer, *_PAGED
)
_GET_SERIES: Final = _build_get_endpoint(
    history_record.SERIES_PATH,
    "The samples in even steps, for plots.",
    SeriesAnswer,
    *_PERIOD,
    ("points", "The most steps, from 2 to 2000. The default is 700."),
)
_GET_UPTIME: Final = _build_get_endpoint(
    history_record.UPTIME_PATH,
    "What customers got on each day, with the terms and the drills, for up to 400 days.",
    UptimeAnswer,
    *_PAGED,
)
_GET_LATEST_SAMPLE: Final = _build_get_endpoint(
    history_record.LATEST_PATH, "The last sample, and whether the node records.", LatestAnswer
)


class RecordRoutes:
    """Reads the record in one thread of its own, so that no other request waits for the disk."""

    def __init__(self, reader: RecordReader | None = None, changes: ChangeTracker | None = None) -> None:
        self._reader, self.changes = reader, changes
        self._thread = ThreadPoolExecutor(1, "record")
        self._waiting = 0

    def list_routes(self) -> list[Route]:
        return [
            (_GET_RECORD, self.get_record),
            (_GET_SAMPLES, self.get_samples),
            (_GET_SERIES, self.get_series),
            (_GET_UPTIME, self.get_uptime),
            (_GET_LATEST_SAMPLE, self.get_latest_sample),
        ]

    async def read_in_thread[T](self, ask: Callable[[RecordReader], T]) -> T:
        """Return what `ask` gets from the reader.  Raises RecordUnavailable."""
        if self._reader is None:
            raise RecordUnavailable("this node keeps no record")
        if self._waiting >= _MOST_WAITING:
            raise RecordUnavailable(f"too many requests wait for the record of {self._reader.node}")
        self._waiting += 1
        try:
            return await asyncio.wrap_future(self._thread.submit(ask, self._reader))
        finally:
            self._waiting -= 1

    async def get_record(self, request: Request) -> Response:
        period, after = self._parse_period(request), request.query_params.get("after", "")
        every = request.query_params.get("counts") == "all"
        return await self._read_as_json_response(
            lambda reader: reader.read_record_page(*period, after, all_counts=every)
        )

    async def get_samples(self, request: Request) -> Response:
        period, after = self._parse_period(request), request.query_params.get("after", "")
        return await self._read_as_json_response(lambda reader: reader.read_samples(*period, after))

    async def get_uptime(self, request: Request) -> Response:
        period, after = self._parse_period(request), request.query_params.get("after", "")
        return await self._read_as_json_response(lambda reader: reader.read_uptime(*period, after))

    async def get_series(self, request: Request) -> Response:
        period, points = (self._parse_period(request), parse_query_number(request, "points", 700, 2, MOST_POINTS))
        return await self._read_as_json_response(lambda reader: reader.read_series(*period, int(points)))

    async def get_latest_sample(self, _: Request) -> Response:
        problem = "" if self.changes is None else self.changes.recording_problem()

        def latest(reader: RecordReader) -> RecorderStatus:
            try:
                found = reader.read_latest_sample()
            except RecordUnavailable as failure:
                return RecorderStatus(reader.node, reader.wall_s(), None, problem or failure.message)
            return replace(found, problem=problem or found.problem)

        return await self._read_as_json_response(latest)

    async def _read_as_json_response(self, ask: Callable[[RecordReader], object]) -> Response:
        body = await self.read_in_thread(lambda reader: codec.dump(ask(reader)))
        return Response(body, media_type="application/json")

    def _parse_period(self, request: Request) -> tuple[float, float]:
        wall_s = 0.0 if self._reader is None else self._reader.wall_s()
        to_s = parse_query_number(request, "to", wall_s, 0, LAST_S)
        from_s = parse_query_number(request, "from", max(to_s - HOUR_S, 0.0), 0, LAST_S)
        if from_s > to_s:
            raise RequestWrong("from must not be later than to")
        return from_s, to_s


def parse_query_number(request: Request, name: str, default: float, least: float, most: float) -> float:
    """Return a number of the query.  Raises RequestWrong."""
    text = request.query_params.get(name)
    try:
        number = default if text is None else float(text)
    except ValueError:
        number = math.nan
    if not least <= number <= most:
        found = (text or "")[:40]
        raise RequestWrong(f"{name} must be a number from {least} to {most:.0f}, found {found!r}")
    return number
