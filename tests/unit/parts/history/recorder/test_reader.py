"""Answers are bounded and complete, and the roll-ups agree with the samples."""

from contextlib import closing
from pathlib import Path

import pytest

from flightmode.api.server.auth import AccessControl
from flightmode.model.monitoring.history_record import (
    ClusterSample,
    HistoryEvent,
    HistoryEventKind,
    HistoryPage,
    SeriesPoint,
    TrafficCount,
    VerdictSpan,
    latency_quantile_s,
    sum_counts,
)
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.api.routes import RecordRoutes
from flightmode.parts.history.recorder.reader import PAGE_ROWS, RecordReader
from flightmode.parts.history.recorder.writer import RecordBatch, RecordWriter
from flightmode.store import codec
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import NAMES, Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import Reply, call

T0 = 20_000.0 * 86400


def reader_of(directory: Path, batch: RecordBatch) -> RecordReader:
    with closing(RecordWriter(directory / "r")) as writer:
        writer.write(batch, T0)
    return RecordReader(directory / "r", "ams", lambda: T0 + 400)


async def get(reader: RecordReader, path: str, query: str) -> Reply:
    store, routes = MemoryStore(MemoryCluster()), RecordRoutes(reader)
    app = make_app(Face(), store, "main", AccessControl(None, NAMES), record=routes)
    return await call(app, "GET", path, query=query, certificate="operator")


@pytest.mark.slow
async def test_the_pages_have_each_event_of_the_period_once(tmp_path: Path) -> None:
    events = [HistoryEvent(T0 - at, HistoryEventKind.AUDIT_ENTRY) for at in range(PAGE_ROWS + 10)]
    counts = [TrafficCount(T0, T0, "proxy", "web", "1", 5, failed) for failed in (0, 1)]
    reader = reader_of(
        tmp_path,
        RecordBatch(events=[*events, HistoryEvent(T0 + 1, HistoryEventKind.AUDIT_ENTRY)], counts=counts),
    )
    first = codec.from_data(HistoryPage, (await get(reader, "/record", f"to={T0}")).json)
    reply = await get(reader, "/record", f"to={T0}&after={first.after}")
    second = codec.from_data(HistoryPage, reply.json)
    assert (first.wall_s, first.counts, second.counts) == (T0 + 400, (counts[1],), ())
    assert ([*second.events, *first.events], second.after) == (events[::-1], "")
    assert len((await get(reader, "/record", f"from={T0}&counts=all")).json["counts"]) == 2


@pytest.mark.parametrize("query", ["from=nan", "to=1e13", "from=9&to=8", "after=x", "after=1.2"])
async def test_a_wrong_parameter_is_refused(tmp_path: Path, query: str) -> None:
    reply = await get(RecordReader(tmp_path / "none", "ams", lambda: T0), "/record", query)
    assert reply.status == 400


@pytest.mark.parametrize(("period_s", "step_s"), [(600, 60), (1200, 120), (36_000, 3600)])
def test_every_source_of_a_series_gives_the_same_point(tmp_path: Path, period_s: int, step_s: int) -> None:
    samples = [
        ClusterSample(T0 + 1, commits_per_s=2.0, connections=9, succeeded=98, latency=(98,)),
        ClusterSample(T0 + 11, commits_per_s=4.0, connections=3, failed=2, requests=7, latency=(0, 2)),
        ClusterSample(T0 + 21),
    ]
    pauses = [HistoryEvent(T0 + at, HistoryEventKind.PAUSE, lasted_s=s) for at, s in enumerate((0.1, 0.7, 0.2))]
    found = reader_of(tmp_path, RecordBatch(samples, pauses)).read_series(T0, T0 + period_s, 11)
    assert (found.step_s, len(found.points), found.pauses) == (step_s, 11, (pauses[1],))
    p50_s = latency_quantile_s((98, 2), 0.5)
    first = SeriesPoint(T0, 3.0, 9, p50_s=p50_s, p99_s=0.00075, succeeded=98, failed=2, requests=7)
    assert found.points[:2] == (first, SeriesPoint(T0 + step_s))


def test_a_power_loss_is_marked_with_the_whole_time_without_writes(tmp_path: Path) -> None:
    spans = [
        VerdictSpan(T0, T0 + 9, CustomerVerdict.SERVED),
        VerdictSpan(T0 + 9, T0 + 11, CustomerVerdict.STOPPED),
    ]
    held = [HistoryEvent(T0 + at, HistoryEventKind.PAUSE, lasted_s=0.25) for at in (10.5, 30)]
    found = reader_of(tmp_path, RecordBatch(events=held, spans=spans)).read_series(T0, T0 + 60)
    assert [(each.wall_s - T0, each.lasted_s) for each in found.pauses] == [(9, 2), (30, 0.25)]


async def test_a_node_says_that_it_does_not_record(tmp_path: Path) -> None:
    assert reader_of(tmp_path, RecordBatch([ClusterSample(T0)])).read_latest_sample().problem
    reader = reader_of(tmp_path, RecordBatch([ClusterSample(T0 + 390)]))
    assert not (await get(reader, "/record/latest", "")).json["problem"]
    (tmp_path / "r").write_bytes(b"no database" * 100)
    assert "can't read" in (await get(reader, "/record/latest", "")).json["problem"]
    assert (await get(reader, "/record", "")).status == 503


def test_counts_that_two_nodes_have_are_added_once() -> None:
    ams = [
        TrafficCount(0, 1, "proxy", "web", "a", 10, 1),
        TrafficCount(0, 1, "proxy", "web", "a", 5, 0, 30, 4),
    ]
    fra = [
        TrafficCount(0, 1, "proxy", "web", "a", 20, 3, 4, 0),
        TrafficCount(0, 1, "proxy", "web", "b", 7, 1),
    ]
    assert sum_counts(ams + fra) == (24 + 5 + 7, 3 + 1)


@pytest.mark.parametrize("damaged", [b'{"text";"two', b'{"text":"\xf4wo'])
def test_a_changed_byte_costs_one_event(tmp_path: Path, damaged: bytes) -> None:
    terms = [HistoryEvent(T0 + at, HistoryEventKind.TERM, text, key=text) for at, text in enumerate(("one", "two"))]
    reader, file = reader_of(tmp_path, RecordBatch(events=terms)), tmp_path / "r"
    file.write_bytes(file.read_bytes().replace(b'{"text":"two', damaged))
    first, second = reader.read_uptime(T0, T0 + 9).events
    assert first == terms[0]
    assert (second.code, second.key) == ("damaged", "") or second.text == "\ufffdwo"
