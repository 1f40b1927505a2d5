"""Plans how a detached standby gets the longest history, and says what the cluster would lose (S14)."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from flightmode.decide.recovery.foreign_storages import list_unknown_timelines
from flightmode.model.backups.witness_wal import StandbyWal
from flightmode.model.cluster.action import CompleteStandby
from flightmode.model.wal.copy_survey import THIS_NODE, CopySurvey
from flightmode.model.wal.longest_history import (
    Base,
    Copy,
    LongestHistory,
    Piece,
    SilentCopy,
    WalRange,
    build_node_copy,
    find_longest_history,
    find_newest_history,
    find_shared_end,
    list_dropped,
)
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory


def plan_completion(
    order: CompleteStandby, standby: StandbyWal, survey: CopySurvey, failed: Sequence[Piece | tuple[str, Base]] = ()
) -> LongestHistory:
    """Return the best plan that uses nothing of `failed`.  Its history ends with the timeline that it reaches.

    Another database node gives no WAL, so it only counts for `left_out`.
    """
    own = build_node_copy(THIS_NODE, standby.history, standby.end)
    survey = replace(survey, copies=tuple(each for each in survey.copies if each.name not in order.rejected))
    others = (*survey.copies, *order.nodes, *order.silent_nodes)
    answered = [each for each in others if isinstance(each, Copy)]
    led = [] if order.history is None else [Copy(order.leader, order.history)]
    foreign = list_unknown_timelines(answered, [own, *led, *order.nodes], [order.reserved_timeline]) if led else []
    ours = [each for each in answered if each not in foreign]
    live = find_newest_history([*led, *ours, own])
    stores = [_remove_failed(each, failed) for each in survey.copies if isinstance(each, Copy)]
    # One damaged file spoils a whole chain of backups, so the storages take turns.
    stores.sort(key=lambda copy: sum(isinstance(each, tuple) and each[0] == copy.name for each in failed))
    if not order.may_rebuild:
        stores = [replace(each, bases=()) for each in stores]
    from_backup = find_longest_history(stores, live)
    best = from_backup
    if _leads_to(standby.newest_history, live):
        best = find_longest_history([_remove_failed(own, failed), *stores], live)
    if (
        from_backup.base
        and from_backup.end == best.end
        and 0 < survey.rebuild_bytes < from_backup.base.start - standby.end
    ):
        best = from_backup
    if best.end <= find_shared_end(own.history, live, own.end):
        best = find_longest_history([own])
    else:
        reached = next((each.timeline for each in live.ancestors if best.end <= each.end), live.timeline)
        best = replace(best, history=live.truncate_at(reached))
    # WAL off the live history was abandoned earlier, so it is no loss of this plan.
    up_to_fork = [build_node_copy(each.name, live, find_shared_end(each.history, live, each.end)) for each in ours]
    unknown = tuple(each for each in others if isinstance(each, SilentCopy))
    return replace(best, left_out=list_dropped([*up_to_fork, *foreign, own], best.history, best.end), unknown=unknown)


def _leads_to(own: TimelineHistory, live: TimelineHistory) -> bool:
    return own.timeline in live.timelines and live.truncate_at(own.timeline) == own


def _remove_failed(copy: Copy, failed: Sequence[Piece | tuple[str, Base]]) -> Copy:
    wal = copy.wal
    for hole in (each for each in failed if isinstance(each, Piece) and each.copy == copy.name):
        before = (WalRange(each.begin, min(each.end, hole.begin)) for each in wal)
        after = (WalRange(max(each.begin, hole.end), each.end) for each in wal)
        wal = tuple(each for each in (*before, *after) if each.begin < each.end)
    return replace(copy, wal=wal, bases=tuple(each for each in copy.bases if (copy.name, each) not in failed))


def describe_dropped(pieces: Iterable[Piece]) -> tuple[str, ...]:
    """Say for each copy what it has beyond a plan."""
    return tuple(f"{x.copy} has WAL up to {x.end}, which is {x.end - x.begin:,} bytes after {x.begin}" for x in pieces)


def describe_end(end: Lsn) -> str:
    """Say how far the plan of a forced failover leads.  A `named_loss` quotes these words."""
    return f"this node can get the WAL up to {end}"


def _name_silent_copy(name: str) -> str:
    """Return the words with which a refusal names a silent copy.  A `named_loss` quotes them."""
    return f"It is unknown what {name} has"


def describe_unknown(copies: Iterable[SilentCopy]) -> tuple[str, ...]:
    """Name each copy that did not answer."""
    return tuple(f"{_name_silent_copy(copy.name)}: {' '.join(copy.why.split()).rstrip('.')}" for copy in copies)


def is_silence_new(copies: Iterable[SilentCopy], order: CompleteStandby) -> bool:
    """Whether a person has accepted a loss that does not name one of these copies."""
    if order.preview is not None:
        return not order.preview.covers_silence({each.name for each in copies})
    return order.named_loss is not None and any(_name_silent_copy(copy.name) not in order.named_loss for copy in copies)


def is_end_new(end: Lsn, order: CompleteStandby) -> bool:
    """Whether a person has accepted only a loss that begins after `end`.  A fetch or the replay may get less."""
    if order.preview is not None:
        return not order.preview.covers_end(end)
    return order.named_loss is not None and f"{describe_end(end)}." not in order.named_loss
