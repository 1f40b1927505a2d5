"""Decides whether the witness's WAL continues the backups, and adds it to a restore's plan (B1, B2).

The WAL is proven to be a primary's.  But the witness may offer an old log, or only a part of one.
"""

from dataclasses import replace

from flightmode.backup.restore_plan import RestorePlan, WitnessRange, plan_restore
from flightmode.backup.timeline_lineage import advance_lineage, keeps_commits, replace_live_branch
from flightmode.errors import MomentUnreachable, WitnessWalUnavailable
from flightmode.model.backup_archive import AT_ONCE, BackupCatalog
from flightmode.model.lsn import Lsn
from flightmode.model.witness_wal import WitnessLog


def can_witness_continue(recovery: RestorePlan) -> bool:
    """Whether WAL may follow the stored WAL of this plan."""
    return recovery.is_live and not recovery.branch.closed and recovery.target.before is None


def first_wanted_lsn(recovery: RestorePlan) -> Lsn:
    """Return from where the witness's WAL is wanted.

    The last segments were uploaded side by side, so one of them may be missing.  The others overlap.
    """
    return Lsn(max(0, recovery.end - AT_ONCE * recovery.segment_bytes))


def follow_witness_history(catalog: BackupCatalog, recovery: RestorePlan, log: WitnessLog) -> RestorePlan:
    """Plan again, along the log's history.  Raises WitnessWalUnavailable if that is not the live one.

    It may be newer than the backups know, but only by ordinary failovers.
    """
    live, size = recovery.branch.history, recovery.segment_bytes
    if (log.system_identifier, log.segment_bytes) != (catalog.contents.system_identifier, size):
        raise WitnessWalUnavailable("it is another cluster's")
    is_taken = live.timeline < log.history.timeline <= catalog.lineage.highest
    if is_taken or not keeps_commits(live, log.history):
        text = f"its timeline {log.history.timeline} does not continue the backups' timeline {live.timeline}"
        raise WitnessWalUnavailable(text)
    # After the fork, the old primary has stored nothing that was acknowledged.
    fork = log.history.timeline_end_lsn(live.timeline)
    known = max(recovery.end, recovery.branch.until)
    known = known if fork is None else min(known, fork)
    lineage = advance_lineage(catalog.lineage, log.history, recovery.branch.began_wall_s, size)
    lineage = replace_live_branch(lineage, replace(lineage.live_branch, until=known))
    try:
        return plan_restore(replace(catalog, lineage=lineage), recovery.target.wall_s)
    except MomentUnreachable:
        raise WitnessWalUnavailable(f"no backup leads to its timeline {log.history.timeline}") from None


def add_witness_range(recovery: RestorePlan, log: WitnessLog) -> RestorePlan:
    """Let the log supply the segments that are not stored.  Raises WitnessWalUnavailable.

    `recovery` is the result of `follow_witness_history`.
    """
    size, numbers = recovery.segment_bytes, list[int]()
    if log.end <= max(recovery.end, recovery.branch.until):
        raise WitnessWalUnavailable("it has nothing after the stored WAL")
    for number in range(recovery.backups[0].start // size, -(-log.end // size)):
        name = recovery.segment_to_replay(number).file_name(size)
        stored, offered = recovery.files.get(name), log.checksums.get(name)
        if number in recovery.foreign or (stored is not None and offered not in (None, stored.checksum)):
            raise WitnessWalUnavailable(f"the stored segment {name} has other content")
        if stored is None and offered is None:
            raise WitnessWalUnavailable(f"neither it nor the backups have the segment {name}")
        if stored is None:
            numbers.append(number)
    return replace(recovery, witness=WitnessRange(frozenset(numbers), log.end))
