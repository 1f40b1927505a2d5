"""Finds the starts that have lost commits (FM633), and the restores that would lack those (B1)."""

from collections.abc import Iterable, Iterator

from flightmode.backup.restore_plan import RestorePlan, is_after
from flightmode.errors.base import read_code
from flightmode.errors.node_reports import StandbyWasAhead
from flightmode.model.backups.backup_archive import LostCommits, RecoveryOutcome
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.postgres.old_data import parse_ahead_timeline
from flightmode.model.wal.timeline import TimelineHistory


def list_losses(state: ClusterState, members: Iterable[MemberRecord], history: TimelineHistory) -> list[LostCommits]:
    """Return the starts in `history` whose lost WAL a node reports."""
    losses = []
    for member in members:
        for left, copy_id, place in _list_copies_ahead(member):
            if state.is_tail_given_up(history, left):
                continue
            following = history.find_skip_after(left)
            if (skip := state.find_skip(following)) is not None:
                losses.append(LostCommits(skip.timeline, skip.wall_s, place))
            elif following is not None and member.wall_s is not None:
                losses.append(LostCommits(following, member.wall_s, place, is_dated=False))
            elif (left < history.timeline or left == history.timeline >= state.timeline) and member.wall_s is not None:
                losses.append(LostCommits(left, member.wall_s, place, has_fork=False, copy_id=copy_id))
    return losses


def _list_copies_ahead(member: MemberRecord) -> Iterator[tuple[int, str, str]]:
    """Yield the timeline, the ID and the place of each."""
    for name in member.kept_ahead:
        if (timeline := parse_ahead_timeline(name)) is not None:
            yield timeline, f"{member.name}:{name}", f"{name} on {member.name}"
    if member.history is not None and read_code(member.problem) == StandbyWasAhead.code:
        # Such a node stands still, so its position tells this loss from a later one.
        end = member.position
        place = f"the data directory of {member.name}, at {end}"
        yield member.history.timeline, f"{member.name}:{end}", place
    if (ready := member.readiness) is not None:
        for timeline, log in zip(ready.witness_timelines_ahead, ready.witness_logs_ahead, strict=False):
            yield timeline, str(log), f"log {log} of the witness"


def find_missed_loss(recovery: RestorePlan, replay: RecoveryOutcome) -> LostCommits | None:
    """Return the last loss whose timeline the recovery has reached, on its way to a moment before that start."""
    wall_s, history = recovery.target.wall_s, recovery.branch.history
    if wall_s is None or replay.reached is None or not is_after(wall_s, replay.last_commit_wall_s or 0.0):
        return None
    passed = {history.timelines[0]} | {
        new for new, old in zip(history.timelines[1:], history.ancestors, strict=True) if old.end <= replay.reached
    }
    missed = (each for each in recovery.losses if each.timeline in passed and wall_s < each.until_wall_s)
    return max(missed, key=lambda each: each.until_wall_s, default=None)
