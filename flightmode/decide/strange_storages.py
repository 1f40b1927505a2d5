"""Finds the storages whose newest timeline a copy of the cluster may have stored (B2)."""

from collections.abc import Collection, Sequence

from flightmode.model.wal.copy_survey import WITNESS_COPY
from flightmode.model.wal.longest_history import Copy, find_newest_history


def list_strange_storages(seen: Sequence[Copy], nodes: Sequence[Copy], expected: Collection[int]) -> list[Copy]:
    """Return those with a timeline that no machine has reached, unless it is `expected` and a lineage records it.

    A reserved number says nothing about the numbers below it: it may have skipped a foreign one.
    """
    highest = find_newest_history([*nodes, *(each for each in seen if each.name == WITNESS_COPY)]).timeline
    recorded = [each.history for each in seen if each.history.timeline in expected and not each.is_guessed]
    ours = {history.truncate_at(timeline) for history in recorded for timeline in history.timelines}
    return [each for each in seen if each.history.timeline > highest and each.history not in ours]
