"""How far the target of a switchover lags, and whether clients would notice that lag (S7).

After writes stop, the target must receive the missing WAL and replay it before it accepts writes.
So both backlogs must be small first: nearly zero, or quick to clear at the measured speed.
"""

from dataclasses import replace
from typing import Final

from flightmode.model.cluster.decision_memory import CatchUpSpeed
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import ReplicationRow
from flightmode.model.wal.lsn import Lsn

_LITTLE_TO_GET: Final = 1 << 20
_LITTLE_TO_REPLAY: Final = 32 << 20
_MOMENT_S: Final = 0.3
# The speed is measured over this interval, because a standby flushes and replays in bursts.
_MEASURED_S: Final = 2.0


def measure_target_speed(view: View, target: str) -> View:
    """Return the view with an updated measurement of the target's speed."""
    row, before = view.server.find_replica(target), view.memory.pace
    if row is None:
        return view
    passed_s = 0.0 if before is None else view.now_s - before.since_s
    if before is not None and passed_s < _MEASURED_S:
        return view
    pace = CatchUpSpeed(view.now_s, row.flushed, row.replayed)
    if before is not None:
        flushes = (row.flushed - before.flushed) / passed_s
        replays = (row.replayed - before.replayed) / passed_s
        pace = replace(pace, flushes=flushes, replays=replays)
    return replace(view, memory=replace(view.memory, pace=pace))


def describe_target_lag(view: View, target: str) -> str | None:
    """Describe the target's lag, or return None if clients would not notice it."""
    row, pace = view.server.find_replica(target), view.memory.pace
    if row is None:
        return f"{target} is not streaming"
    to_get, to_replay = _lag_bytes(view, row)
    gets, replays = (None, None) if pace is None else (pace.flushes, pace.replays)
    if to_get > max(_LITTLE_TO_GET, (gets or 0.0) * _MOMENT_S):
        return f"{target} lacks {_format_megabytes(to_get)} of WAL"
    if to_replay > max(_LITTLE_TO_REPLAY, (replays or 0.0) * _MOMENT_S):
        stands = " and is stalled: a query there may be blocking it" if replays == 0 else ""
        return f"{target} has {_format_megabytes(to_replay)} of WAL to replay{stands}"
    return None


def _lag_bytes(view: View, row: ReplicationRow) -> tuple[int, int]:
    here: Lsn = view.server.position
    return max(0, here - row.flushed), max(0, here - row.replayed)


def _format_megabytes(size: int) -> str:
    return f"{max(1, size >> 20)} MB"
