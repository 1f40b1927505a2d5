"""Decides when a replaced data directory is deleted (I10).

Its clone has proven that the leader had each of its commits.  A forced failover or a restore in place may have
dropped some of them since.  So the nodes must still have all that this leader had.
"""

from collections.abc import Iterable
from typing import Final

from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.postgres.old_data import CloneSource
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.wal.longest_history import find_shared_end

OLD_DATA_KEPT_S: Final = 7 * 86400.0
_FRESH_S: Final = 300.0


def find_expiry_time(
    source: CloneSource, state: ClusterState, members: Iterable[MemberRecord], wall_s: float
) -> float | None:
    """Return from when the directory may go.  None: not both the primary and a standby are seen to have its commits."""
    current = (x for x in members if x.term == state.term and abs(wall_s - (x.wall_s or 0.0)) <= _FRESH_S)
    holders = [each for each in current if _has_commits(each, source)]
    on_primary = any(each.name == state.leader and each.run is PostgresRunState.PRIMARY for each in holders)
    on_standby = any(each.name != state.leader and each.streaming for each in holders)
    return source.wall_s + OLD_DATA_KEPT_S if on_primary and on_standby else None


def _has_commits(member: MemberRecord, source: CloneSource) -> bool:
    history = member.history
    if member.system_identifier != source.system_identifier or not history or source.timeline not in history.timelines:
        return False
    # A whole clone has followed that position.  So even an ordinary failover forks before it only after a loss.
    then = history.truncate_at(source.timeline)
    return find_shared_end(then, history, member.position) >= source.end
