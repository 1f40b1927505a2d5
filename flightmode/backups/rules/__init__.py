"""The decisions about backups, as pure functions over values.

Nothing here reads a clock, a file or the network, so tests and the simulator can reach every case.
The modules of `flightmode.backups` gather the input and carry out the result. The labels B1 to B9
are the invariants in contributing/invariants.md.

What the repository holds:
    lineage.py         which timeline history was live at which time
    restorable.py      which backups count, which periods can be restored, and where WAL has gaps
    stanzas.py         what a cluster's stanza is called, and which stanza to restore

Making and deleting backups:
    schedule.py        when a backup is due, and which backups a rehearsal reads back
    retention.py       which backups expire
    second_storage.py  what is copied to the second storage, and whether it may become the first

Restoring:
    time_parsing.py    which moment a person means
    restore_plan.py    which backup and WAL a restore uses, and how far it must get
    restore_source.py  whether it reads the first storage, the second, both, or the witness too

Reporting:
    reports.py         what commands and alerts see, and whether a stolen key could destroy the backups
"""
