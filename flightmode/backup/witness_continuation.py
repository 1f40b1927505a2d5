"""Decides whether the witness's WAL continues the backups, and adds it to a restore's plan (B1, B2).

The WAL is proven to be a primary's.  But the witness may offer an old log, or only a part of one.
"""

from dataclasses import replace

from flightmode.backup.restore_plan import RestorePlan, WitnessRange, plan_restore
from flightmode.backup.storage_copy import join_segments
from flightmode.backup.timeline_lineage import advance_lineage, keeps_commits, replace_live_branch
from flightmode.errors import MomentUnreachable, WitnessWalUnavailable
from flightmode.model.backups.backup_archive import AT_ONCE, BackupCatalog, WalSegment
from flightmode.model.backups.witness_wal import ListedLog, WitnessLog
from flightmode.model.wal.longest_history import Copy, build_node_copy, find_unbroken_end, list_dropped
from flightmode.model.wal.lsn import Lsn


def can_witness_continue(recovery: RestorePlan) -> bool:
    """Whether WAL may follow the stored WAL of this plan."""
    return recovery.is_live and not recovery.branch.closed and recovery.target.before is None


def first_wanted_lsn(recovery: RestorePlan) -> Lsn:
    """Return from where the witness's WAL is wanted.

    That is the first hole after the backup, but at least the last stored segments, which are compared.
    """
    size = recovery.segment_bytes
    numbers = range(recovery.backups[0].start // size, recovery.end // size)
    holes = (n * size for n in numbers if recovery.segment_to_replay(n).file_name(size) not in recovery.files)
    return Lsn(min(next(holes, recovery.end), max(0, recovery.end - AT_ONCE * size)))


def has_later_commits(catalog: BackupCatalog, recovery: RestorePlan, log: WitnessLog) -> bool:
    """Whether a restore of only the stored WAL drops commits of this log.  An older timeline was left before."""
    live = recovery.branch.history
    if log.system_identifier != catalog.contents.system_identifier or log.history.timeline < live.timeline:
        return False
    return bool(list_dropped([build_node_copy("witness", log.history, log.longest_end)], live, recovery.end))


def is_listed_beyond(catalog: BackupCatalog, recovery: RestorePlan, log: ListedLog) -> bool:
    """Whether a log that could not be read may have commits after the end of this plan."""
    end = recovery.end if recovery.witness is None else recovery.witness.end
    has_our_wal = log.system_identifier == catalog.contents.system_identifier and log.begin < log.end
    return has_our_wal and (log.timeline, log.end) > (recovery.branch.history.timeline, end)


def follow_witness_history(catalog: BackupCatalog, recovery: RestorePlan, log: WitnessLog) -> RestorePlan:
    """Plan again, along the log's history.  Raises WitnessWalUnavailable if that is not the live one.

    It may be newer than the backups know.  Nothing says when a new branch began, so only a restore of the
    newest moment follows one.
    """
    live, size = recovery.branch.history, recovery.segment_bytes
    if (log.system_identifier, log.segment_bytes) != (catalog.contents.system_identifier, size):
        raise WitnessWalUnavailable("it is another cluster's")
    is_taken = live.timeline < log.history.timeline <= catalog.lineage.highest
    is_newest = recovery.target.wall_s is None and log.history.timeline > live.timeline
    if is_taken or not (is_newest or keeps_commits(live, log.history)):
        text = f"its timeline {log.history.timeline} does not continue the backups' timeline {live.timeline}"
        raise WitnessWalUnavailable(text)
    # After the fork, the old primary has stored nothing that the cluster has kept.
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
    size, history, start = recovery.segment_bytes, recovery.branch.history, recovery.backups[0].start
    known = max(recovery.end, recovery.branch.until)
    end = max(log.end, known)
    names = {n: recovery.segment_to_replay(n).file_name(size) for n in range(start // size, -(-end // size))}
    stored = {number: recovery.files[name].checksum for number, name in names.items() if name in recovery.files}
    offered = {number: log.checksums[name] for number, name in names.items() if name in log.checksums}
    if log.end <= known:
        # It can still fill a hole, but only with whole segments.
        offered = {number: checksum for number, checksum in offered.items() if number < log.end // size}
        if offered.keys() <= stored.keys():
            raise WitnessWalUnavailable("it has nothing after the stored WAL")
    for number, name in names.items():
        if number in recovery.foreign or (number in stored and offered.get(number) not in (None, stored[number])):
            raise WitnessWalUnavailable(f"the stored segment {name} has other content")
    copies = [Copy(name, history, join_segments(x, size)) for name, x in (("storage", stored), ("witness", offered))]
    if (reached := find_unbroken_end(copies, history, start)) < end:
        hole = f"neither it nor the backups have the segment {names[reached // size]}"
        raise WitnessWalUnavailable(f"{hole}, so the restored data will lack its commits up to {log.end}")
    return replace(recovery, witness=WitnessRange(frozenset(offered.keys() - stored.keys()), end))


def plan_with_all_logs(
    catalog: BackupCatalog, recovery: RestorePlan, log: WitnessLog
) -> tuple[RestorePlan, WitnessLog]:
    """Return the plan that gets furthest, and the log in which it ends.  Raises WitnessWalUnavailable.

    That log has a `problem` whenever the witness has WAL beyond it.
    """
    logs = sorted((log, *log.older), key=lambda each: -each.end)
    whole = {name: each.checksums[name] for each in logs for name in _list_whole_segments(each)}
    unread = [] if log.unread_problem is None else [f"a log can't be used: {log.unread_problem}"]
    failures = list[str]()
    for last in (each for each in logs if each.checksums):
        problem = "; ".join([*failures[:1], *unread]) if last.end < log.longest_end else last.problem or log.problem
        joined = replace(last, checksums={**whole, **last.checksums}, problem=problem)
        try:
            plan = add_witness_range(follow_witness_history(catalog, recovery, joined), joined)
            return replace(plan, taken=max(plan.taken, log.history.timeline + 1)), joined
        except WitnessWalUnavailable as failure:
            failures.append(failure.message)
    raise WitnessWalUnavailable("; ".join([*failures[:1], *unread]))


def _list_whole_segments(log: WitnessLog) -> list[str]:
    size = log.segment_bytes
    return [name for name in log.checksums if WalSegment.parse(name, size).number < log.end // size]
