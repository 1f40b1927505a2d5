"""Reads the forced failovers from etcd's history, because version 0.1.0 did not mark them."""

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
    return tuple(each.wall_s for each in changes if each.term_cause.kind == TermKind.FORCED)
