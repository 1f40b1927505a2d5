"""Finds gaps in the stored WAL of this cluster's own history.

A promoted standby never archives what the old primary left, because its receiver has marked those
segments as done.  So the leader compares segment names, and stores the missing ones itself.
"""

from collections.abc import Collection

from flightmode.model.archive import Segment, expected
from flightmode.model.timeline import History


def history_files(history: History) -> tuple[str, ...]:
    """Without them no restore finds its way over a failover.  The first timeline has none."""
    names = [*(each.timeline for each in history.ancestors), history.timeline]
    return tuple(f"{name:08X}.history" for name in names if name > 1)


def missing(
    history: History, since: int, until: int, size: int, stored: Collection[str]
) -> tuple[Segment, ...]:
    """Those that are not stored, oldest first."""
    wanted = expected(history, since, until, size)
    return tuple(each for each in wanted if each.name(size) not in stored)
