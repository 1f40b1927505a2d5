"""Decides what the sender of WAL is told, and sums up how far the witness is."""

from flightmode.decide.duplicate_node_name import must_stay_idle
from flightmode.decide.witness_pace import describe_slow_witness
from flightmode.model.backups.witness_wal import WalSendOrder, WalSendReport, WitnessWalProgress
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import PostgresRunState, ReplicationRow
from flightmode.model.wal.longest_history import find_longest_history
from flightmode.model.wal.lsn import NOWHERE, Lsn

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
        why_one_disk=_explain_one_disk(view, witness),
    )


def are_commits_on_witness(view: View) -> bool:
    """Whether commits are proven to wait for the witness, and can be restored with its WAL."""
    server = view.server
    return server.sync_names == (view.policy.wal_witness,) and server.is_witness_wait_proven and _is_log_usable(view)


def _explain_one_disk(view: View, witness: str) -> str | None:
    if view.server.sync_names != (witness,):
        return describe_slow_witness(view)
    if _is_log_usable(view):
        return None
    return f"the witness {witness} gets them too, but its WAL is not proven to continue a standby or a backup"


def _is_log_usable(view: View) -> bool:
    """Whether the witness's WAL continues the backups or a standby.  Other WAL restores nothing."""
    begin = None if view.wal_report is None else view.wal_report.begin
    ends = [at for name, at in _list_standby_slots(view) if _is_slot_of_data(view, name)]
    return begin is not None and any(end != NOWHERE and begin <= end for end in (*ends, _find_restorable_end(view)))


def _is_slot_of_data(view: View, name: str) -> bool:
    """Whether the slot shows where that node's data ends.  A new primary and a clone make one in advance."""
    member = view.store.find_member(name)
    if member is None or member.job == JobKind.CLONE:
        return False
    # A standby that shuts down reports no history.  It has ours if it was in this term's sync set.
    return name in dict(view.memory.removed) if member.history is None else member.history == view.server.history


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


def _find_restorable_end(view: View) -> Lsn:
    """How far one storage alone restores this primary's history.  NOWHERE: none is known to."""
    told, data, history = view.store.restorable, view.server.data, view.server.history
    if not (view.policy.backups and told and data and history) or told.system_identifier != data.system_identifier:
        return NOWHERE
    end = max((find_longest_history([each], history).end for each in told.copies), default=NOWHERE)
    # A storage may have the segment of a fork only from the old primary, with other WAL after the fork.
    size = view.server.retention.segment_bytes
    return min([end, *(fork.end for fork in history.ancestors if fork.end // size == (end - 1) // size)])


def _list_standby_slots(view: View) -> list[tuple[str, Lsn]]:
    slots = view.server.retention.for_members
    return [(name, at) for name, at in slots if name in view.policy.database_nodes and name != view.me.name]


def _oldest_needed_wal(view: View) -> Lsn:
    """The start of the oldest segment that the backups can't restore, or that a standby or the first storage lacks.

    PostgreSQL may have removed the segment before it, so the rounding goes no further.
    """
    size, restorable = view.server.retention.segment_bytes, _find_restorable_end(view)
    needed = [at for _, at in _list_standby_slots(view)]
    if view.policy.backups:
        needed += [restorable, view.server.retention.for_backups or restorable]
    oldest = min([view.server.position, *needed])
    limit = min(restorable, view.server.position) - _BEFORE_ARCHIVED_BYTES
    return Lsn(max(oldest - oldest % size, limit + -limit % size))
