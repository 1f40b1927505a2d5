"""Reads the forced failovers from etcd's history, for a repository in which version 0.1.0 did not mark them."""

import structlog

from flightmode.errors import StoreError
from flightmode.model.cluster.term_cause import TermKind
from flightmode.store.leader_changes import read_leader_changes
from flightmode.store.port import Store

_log = structlog.get_logger("steward.archive")


async def read_forced_failovers(store: Store, cluster: str) -> tuple[float, ...] | None:
    """Return their times, or None if etcd is silent: WAL must be stored all the same."""
    try:
        changes = await read_leader_changes(store, cluster)
    except StoreError as silence:
        _log.warning("earlier forced failovers are unknown", why=silence.message)
        return None
    return tuple(change.wall_s for change in changes if change.term_cause.kind == TermKind.FORCED)
