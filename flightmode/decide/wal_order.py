"""Decides what the sender of WAL is told, and sums up how far the witness is."""

from flightmode.decide.duplicate_node_name import must_stay_idle
from flightmode.model.lsn import NOWHERE, Lsn
from flightmode.model.postgres_state import PostgresRunState, ReplicationRow
from flightmode.model.view import View
from flightmode.model.witness_wal import WalSendOrder, WalSendReport, WitnessWalProgress

# A standby that lacks more than this gets the older WAL from the backups.
_BEFORE_ARCHIVED_BYTES = 1 << 30
_NO_WALSENDER = "max_wal_senders leaves no connection for the witness: raise it in [postgres.parameters]"


def is_wal_order_known(view: View) -> bool:
    """Whether this view shows what the order must be.  Otherwise the last order stays.

    Commits may wait for the witness, so neither a failed look nor a new agent may stop the sender.
    """
    state = view.store.state
    if view.policy.wal_witness is None or (state is not None and state.leader != view.me.name):
        return True
    if view.server.run is PostgresRunState.PRIMARY:
        return state is not None or view.store.reachable
    return view.server.run not in (PostgresRunState.SILENT, PostgresRunState.STARTING)


def build_wal_order(view: View) -> WalSendOrder | None:
    """Return the order of a leader that runs its primary.  None: the sender rests."""
    witness = _find_target_witness(view)
    if witness is None or view.store.state is None or _lacks_walsender(view):
        return None
    keep_from = _oldest_needed_wal(view)
    return WalSendOrder(view.store.state.term, witness, keep_from, view.server.sync_names == (witness,))


def summarize_witness_wal(view: View) -> WitnessWalProgress | None:
    """Return how far the witness is.  None: this node runs no primary, or there is no witness."""
    witness = _find_target_witness(view)
    if witness is None:
        return None
    row = find_witness_row(view)
    return WitnessWalProgress(
        witness=witness,
        lag_bytes=None if row is None else max(0, view.server.position - row.flushed),
        is_awaited=are_commits_on_witness(view),
        report=WalSendReport(_NO_WALSENDER) if _lacks_walsender(view) else view.wal_report,
    )


def are_commits_on_witness(view: View) -> bool:
    """Whether commits are proven to wait for the witness, and it keeps them.

    It keeps only WAL that continues the backups or a standby: other WAL restores nothing.
    """
    server = view.server
    is_kept = _find_archived_position(view) is not None or bool(_list_standby_positions(view))
    return server.sync_names == (view.policy.wal_witness,) and server.is_witness_wait_proven and is_kept


def find_witness_row(view: View) -> ReplicationRow | None:
    """Return the connection on which the witness has confirmed WAL.

    A second one lasts for a moment: the sender compares the witness's last WAL with ours.
    """
    rows = (row for row in view.server.replicas if row.name == view.policy.wal_witness and row.flushed != NOWHERE)
    return max(rows, key=lambda row: (row.streaming, row.flushed), default=None)


def _find_target_witness(view: View) -> str | None:
    """The witness, if this node runs the cluster's primary.  A major upgrade's trial is not that."""
    state, server = view.store.state, view.server
    if state is None or state.leader != view.me.name or server.run is not PostgresRunState.PRIMARY:
        return None
    if server.data is None or server.data.system_identifier != state.system_identifier or must_stay_idle(view):
        return None
    return view.policy.wal_witness


def _lacks_walsender(view: View) -> bool:
    """Whether the witness could take a connection that a standby needs.  A clone takes two."""
    usable = view.server.usable_walsenders
    return usable is not None and usable <= 2 * (len(view.policy.database_nodes) - 1)


def _find_archived_position(view: View) -> Lsn | None:
    return view.server.retention.for_backups if view.policy.backups else None


def _list_standby_positions(view: View) -> list[Lsn]:
    slots = view.server.retention.for_members
    return [at for name, at in slots if name in view.policy.database_nodes and name != view.me.name]


def _oldest_needed_wal(view: View) -> Lsn:
    """The start of the oldest segment that the backups or a standby lack.

    PostgreSQL may have removed the segment before it, so the rounding goes no further.
    """
    size = view.server.retention.segment_bytes
    archived, needed = _find_archived_position(view), _list_standby_positions(view)
    oldest = min(view.server.position, *needed, view.server.position if archived is None else archived)
    limit = 0 if archived is None else archived - _BEFORE_ARCHIVED_BYTES
    return Lsn(max(oldest - oldest % size, limit + -limit % size))
