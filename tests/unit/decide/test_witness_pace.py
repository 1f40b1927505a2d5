"""A witness that flushes slowly is given up, and stays so until it is fast again (S13)."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from flightmode.decide.wal_order import summarize_witness_wal
from flightmode.decide.witness_pace import WATCH_S
from flightmode.decide.witness_wait import track_witness
from flightmode.model.cluster.heartbeat import ReceivedHeartbeats, RoundTrip
from flightmode.model.wal.lsn import Lsn
from tests.unit.decide.witness_wait_setup import AWAITED, ROW, alone


def list_changes_s(
    flush_s: Callable[[float, bool], float], lasts_s: int, trip_ms: int = 0, rate: int = 1000, awaited: str = "wit"
) -> list[float]:
    """Return when the verdict changes.  `flush_s` gets the time, and whether the witness is given up."""
    view = alone(None, listening=ReceivedHeartbeats(round_trips=(RoundTrip("wit", trip_ms),)))
    memory, changes_s = view.memory, []
    for look in range(int(lasts_s / WATCH_S)):
        at_s, is_slow = look * WATCH_S, memory.witness_pace.is_slow
        row = replace(ROW, flushed=Lsn(int((9 + at_s - flush_s(at_s, is_slow)) * rate)))
        names = () if is_slow else (awaited,)
        server = replace(AWAITED, position=Lsn(int((9 + at_s) * rate)), replicas=(row,), sync_names=names)
        memory = track_witness(replace(view, now_s=at_s, looked_s=at_s, server=server), memory)
        changes_s += [at_s] if memory.witness_pace.is_slow != is_slow else []
    return changes_s


@pytest.mark.parametrize(
    ("flush_s", "trip_ms", "is_slow"), [(0.1, 0, False), (0.4, 0, True), (0.4, 120, False), (0.7, 120, True)]
)
def test_the_budget_follows_the_round_trip(flush_s: float, trip_ms: int, is_slow: bool) -> None:
    assert len(list_changes_s(lambda *_: flush_s, 10, trip_ms)) == is_slow


def test_hiccups_a_bulk_load_and_mode_sync_condemn_nobody() -> None:
    assert list_changes_s(lambda at_s, _: 0.7 if at_s % 4 < 1.5 else 0.0, 30) == []
    assert list_changes_s(lambda *_: 0.7, 10, rate=50 << 20) == []
    assert list_changes_s(lambda *_: 0.7, 10, awaited="fra") == []


def test_it_returns_only_after_it_has_been_fast_and_despite_a_hiccup() -> None:
    assert list_changes_s(lambda at_s, _: 0.7 if at_s < 30 or 36 < at_s < 37 else 0.0, 45) == pytest.approx(
        [6, 40], abs=1
    )


def test_one_that_is_only_slow_while_commits_wait_is_tried_ever_less_often() -> None:
    assert list_changes_s(lambda _, is_slow: 0.0 if is_slow else 0.7, 43) == pytest.approx([6, 16, 21, 41], abs=1)


@pytest.mark.parametrize(("ago_s", "why"), [(None, None), (20.0, "the witness wit is too slow, or was away")])
def test_status_names_a_witness_that_was_given_up_before_the_count(ago_s: float | None, why: str | None) -> None:
    progress = summarize_witness_wal(alone(removed_ago_s=ago_s, server=replace(AWAITED, sync_names=())))
    assert progress is not None
    assert progress.why_one_disk == why
