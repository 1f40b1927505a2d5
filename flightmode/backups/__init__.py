"""Backups: WAL archiving, base backups, point-in-time recovery and restore rehearsals.

pgBackRest stores the files.  This package decides what to store, restore and expire, by the invariants
B1 to B9 of contributing/invariants.md, which the simulator checks.  All but the restores run in the
steward, as duties: tasks that it repeats every few seconds.

The flow
  1. `archive` (on the leader) uploads each complete WAL segment from pg_wal, and regularly audits the
     repository against its own history.  It reports the end of the archived WAL as `WalReport.until`.
  2. `hold` (on every database node) keeps the WAL after that position in a replication slot.
  3. `backups` (on the leader) takes a base backup, waits for its WAL, and then expires older backups.
  4. `rehearsal` (on a standby) regularly restores the newest moment, and reads all its data.
  5. Every restore follows one plan, which names the backup, each WAL file and the position to reach.
     `restore.py` feeds PostgreSQL those files, and then compares the outcome with the plan.
  6. A second storage gets WAL straight from the leader, and all else as a copy of the first.

When WAL is deleted (`retention.py` has the code, and `rules/retention.py` the choice of backups)
  - From pg_wal: by PostgreSQL, at a checkpoint after `hold` has advanced the slot past it.  Unarchived
    WAL is deleted only if the slot exceeds `max_slot_wal_keep_size`, which can leave a gap in the archive.
  - From a storage: when a full backup expires, all WAL before the oldest remaining backup goes with it.
    That needs `keep_full` newer, proven full backups that span the retention period.  The newest full
    backup that passed a rehearsal always stays.
  - From the witness: when neither a standby nor the backups need it any more (`decide/wal_order.py`).

The stored state
  - The repository has one stanza (pgBackRest's name for one cluster's files) with backups and WAL.  A
    major upgrade or a new passphrase begins a new stanza, and the old one is eventually deleted whole.
  - Each stanza also holds the lineage: which timeline was live at which time, and where its WAL has gaps.
    An ordinary failover takes the next timeline number.  A forced failover or a restore in place skips a
    number, and so begins a new branch of the lineage.
  - etcd has each duty's last report and the operator's requests.  It also has two summaries for the
    agents: the highest archived timeline, and how far the backups can restore.
  - Each database node has the slot `archive_hold`.

After a crash
  A restarted steward, or a new leader, begins with an audit: it lists the repository and uploads what is
  missing.  An upload can safely be repeated.  If the new leader lacks a segment, the other nodes upload it
  (`lend`).  If none does, the segment becomes a gap in the lineage, and a full backup is due at once.  An
  unfinished backup is never listed, and is taken again.  Expiry removes a backup before its WAL, so an
  interrupted expiry leaves no backup without WAL.  Without etcd, a running primary still archives, but
  the slots don't advance and nothing expires.

Reading order
  port.py              the interface to a repository
  wal_archive.py       the duty `archive`, which uses wal_upload.py and wal_verification.py
  retention.py         when WAL and backups are deleted
  base_backup.py       the duty `backups`
  restore.py           point-in-time recovery, and the proof that it is complete
  rehearsal.py         restore tests
  second_storage.py    the second storage
  previous_major.py    completes the old stanza after a major upgrade, and deletes it in the end
  user_wal_archive.py  completes a user's own `archive_command` archive after a failover
  unmarked_forced_failovers.py  completes the lineage of a repository that version 0.1.0 wrote
  rules/               the decisions, as pure functions; start with lineage.py and restore_plan.py
  pgbackrest/          the implementation of port.py

Related code outside this package
  model/backups/       the reports, the lineage and the other stored types
  daemon/duties/       builds the duties from flightmode.toml, and sets where and how often each runs
  operations/backups/  the restores that an operator starts: beside the cluster, in place, into an empty node.
                       skip_later_ids.py keeps each from handing out an ID again
  postgres/restore/    the temporary server of a restore, and the copying of tables.  `undo` and
                       `restore --table` write through unprivileged_session.py, with one owner's rights at a time
  postgres/wal/        the SQL for WAL positions, segment switches and the slot
"""
