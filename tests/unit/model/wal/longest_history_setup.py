"""The setup that `test_longest_history.py` shares with other tests."""

from flightmode.model.wal.longest_history import Base, Copy, Piece, WalRange, build_node_copy
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch


def history(timeline: int, *switches: tuple[int, int]) -> TimelineHistory:
    return TimelineHistory(timeline, tuple(TimelineSwitch(each, Lsn(end)) for each, end in switches))


FIRST, FAILED_OVER, FORCED = history(1), history(2, (1, 100)), history(3, (1, 100))


def node(name: str, on: TimelineHistory, end: int) -> Copy:
    return build_node_copy(name, on, Lsn(end))


def store(name: str, on: TimelineHistory, *wal: tuple[int, int], backup: tuple[int, int] | None = None) -> Copy:
    bases = () if backup is None else (Base(Lsn(backup[0]), Lsn(backup[1]), "full"),)
    return Copy(name, on, tuple(WalRange(Lsn(a), Lsn(b)) for a, b in wal), bases)


def piece(name: str, begin: int, end: int) -> Piece:
    return Piece(name, Lsn(begin), Lsn(end))
