"""Runs `app.migrate` so that customers neither queue behind its locks nor meet a schema that their code doesn't fit.

The *guard* is a process around the migration's command.  It points the command's variables to a port of its own, and
relays those connections to the machine's proxy.  So it works with any tool and driver.

Locks
  The guard asks PostgreSQL who waits for whom.  A migration behind which nobody waits is left alone.  One that waits
  for a lock while customers queue behind it *gives way*: the guard cancels the statement, and rolls the transaction
  back.  When the blocking transactions have ended, it replays the same messages.  The tool notices only a delay.  If a
  response differs from the one that the tool has already received, the guard stops the migration instead.  It also
  stops one that keeps customers waiting for `app.lock_timeout_s`.

Incompatible changes
  After each ALTER, DROP, DO or CALL, and before a COMMIT, the guard compares the catalog with the one from before the
  migration.  If the running release could fail on the new schema, the transaction must wait for a *hold*: all workers
  are paused, and new requests wait in the entries' schedulers.  A running request may be blocked by the transaction,
  which then gives way as above.  After the commit, all machines switch at once, and each then ends its hold.

  The guard asks for a hold by appending an event to a file.  The deploy (`../deploy/guarded_migration.py`) reads that
  file, begins the hold, and grants it by writing the event's number into a second file.

After a crash
  If the guard dies, its connections close, and PostgreSQL rolls back.  If the deploy dies, the guard gives up waiting
  for its hold, and a hold that has begun ends by itself (`parts/entry/haproxy/request_hold.py`).  A marker on the
  migrating machine tells the next run that the schema is incompatible.  That machine may be lost, so the deploy also
  notes each grant in its record.  The next run then repeats the migration elsewhere, and all machines switch at once.
  The first machine may only be paused or cut off, so a *fence* lets one run at a time write.  A repeat is stopped
  before it commits something that the interrupted run may have committed.

Reading order
  rules/locks.py       when a migration gives way or is stopped
  rules/schema.py      which changes are incompatible
  rules/repeat.py      what the repeat of an interrupted migration may commit
  guard.py             runs the command, and applies the rules.  `daemon/migration_guard.py` is its process
  session.py           relays one connection, and replays its transaction, which rules/transcript.py has recorded
  hold.py, events.py   the guard's side of a hold, and what it tells the deploy
  fence.py             the advisory locks that keep two runs apart
  read_events.py       the program with which the deploy reads those events
  lock_watch.py        asks PostgreSQL for the waits
  rules/redirection.py points the variables to the guard
"""
