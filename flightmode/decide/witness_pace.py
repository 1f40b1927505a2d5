"""Judges whether the witness confirms WAL fast enough for commits to wait for it (S13).

A witness with a slow disk is neither silent nor far behind, and yet each commit pays for its flush.
"""

from dataclasses import replace
from typing import Final

from flightmode.model.cluster.decision_memory import WatchedWitness, WitnessPace
from flightmode.model.cluster.latency_timing_rules import FARTHEST_S
from flightmode.model.cluster.view import View
from flightmode.model.wal.lsn import Lsn

WATCH_S: Final = 0.25
"""The delay between two looks at a witness whose flushes are timed."""
_FLUSH_S: Final = 0.2
_SLOW_AT: Final = 8
"""The count of late flushes at which the witness is given up."""
_BULK_BYTES: Final = 1 << 20
_MOST_DOUBLINGS: Final = 7
"""The probation doubles each time, because some disks are only slow while commits wait for them."""


def distance_allowance_s(view: View) -> float:
    """The time for two round trips to the witness.  It is limited, because a witness could stretch them."""
    trip_ms = next((trip.ms for trip in view.listening.round_trips if trip.to == view.policy.wal_witness), 0)
    return 2 * min(trip_ms / 1e3, FARTHEST_S)


def _budget_s(view: View) -> float:
    return _FLUSH_S + distance_allowance_s(view)


def track_pace(view: View, pace: WitnessPace, before: WatchedWitness, flushed: Lsn) -> WitnessPace:
    """Time the WAL that was due at an earlier look.  A count begins only while commits wait."""
    if not (pace.late_flushes or pace.is_slow or view.server.sync_names == (view.policy.wal_witness,)):
        return pace
    over_s, is_counted = view.looked_s - before.due_since_s - _budget_s(view), pace.late_s > before.due_since_s
    if flushed < before.due and over_s > 0:
        counts = not is_counted and view.server.position - flushed <= _BULK_BYTES
        pace = replace(pace, late_flushes=min(pace.late_flushes + counts, _SLOW_AT), late_s=view.looked_s)
    elif flushed >= before.due and flushed > before.flushed and not is_counted and over_s <= WATCH_S:
        pace = replace(pace, late_flushes=max(pace.late_flushes - 1, 0))
    if pace.late_flushes == _SLOW_AT:
        return replace(pace, is_slow=True, times_slow=pace.times_slow + (not pace.is_slow), slow_s=view.looked_s)
    probation_s = view.policy.stable_after_flap_s * 2 ** min(pace.times_slow - 1, _MOST_DOUBLINGS)
    has_recovered = pace.late_flushes == 0 and view.looked_s - pace.slow_s >= probation_s
    return replace(pace, is_slow=False) if has_recovered else pace


def describe_slow_witness(view: View) -> str | None:
    """Say why commits don't wait for a slow witness.  None: it is not slow.

    A very slow one is given up as silent or behind, before its late flushes are counted.
    """
    witness = view.policy.wal_witness
    if not view.memory.witness_pace.is_slow:
        return f"the witness {witness} is too slow, or was away" if witness in dict(view.memory.removed) else None
    return (
        f"the witness {witness} is too slow, with over {_budget_s(view):.1f} s for a flush. "
        "They wait for it again once it has been faster for a while"
    )
