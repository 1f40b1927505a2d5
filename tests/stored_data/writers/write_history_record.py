"""Writes `record.sqlite.xz`, and in `record.json` the values that went into it."""

import json
import lzma
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

from samples import build_sample

from flightmode.model.customers import Verdict
from flightmode.model.record import LATENCY_BOUNDS_S, Count, Event, Kind, Offset, Sample, Span
from flightmode.recorder.writer import Batch, Writer
from flightmode.store import codec

BEGIN_S = 1_798_416_000.0
times = [BEGIN_S + 10 * step for step in range(100)]
latency = tuple(range(len(LATENCY_BOUNDS_S) + 1))
batch = Batch(
    samples=[replace(build_sample(Sample, at), wall_s=times[at], latency=latency) for at in range(len(Verdict))],
    events=[
        replace(build_sample(Event, at), wall_s=times[at], kind=kind.value, key=kind.value, lasted_s=1.5)
        for at, kind in enumerate(Kind)
    ],
    spans=[Span(times[at], times[at + 1], verdict) for at, verdict in enumerate(Verdict)],
    counts=[replace(build_sample(Count), from_s=times[0], to_s=times[1])],
    offsets=[replace(build_sample(Offset), wall_s=times[0])],
)
into = Path(sys.argv[1])
with tempfile.TemporaryDirectory() as directory:
    path = Path(directory, "record.sqlite")
    writer = Writer(path)
    writer.write(batch, times[-1])
    writer.close()
    (into / "record.sqlite.xz").write_bytes(lzma.compress(path.read_bytes()))
(into / "record.json").write_text(json.dumps(codec.to_data(batch)) + "\n")
