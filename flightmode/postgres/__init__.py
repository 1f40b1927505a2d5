"""Operates the PostgreSQL of this machine: its data directory, its settings and its SQL.

This package is an adapter.  `decide/` chooses what a node does, and the fence starts and stops the
server.  The agent's loop calls `port.py`, while the steward and the commands call the folders below.

The flow
  1. `initdb`, `clone` or `rewind` gives the node a data directory.
  2. `write_start_config` writes the settings and the access rules for a role, and returns the command
     that the fence runs.  PostgreSQL checks new settings in a dry run before they are written.
  3. `observe` reports the server's state in each round of the agent, from its files if it is stopped.
  4. A standby is redirected with `follow` and `detach`, and takes over with `promote`.
  5. On a primary, `prepare_primary` creates Flightmode's roles and slots, `set_sync_names` chooses the
     standbys that commits wait for, and `admit_clients` lets the application in.

The stored state
  - flightmode.conf, which postgresql.conf includes, and flightmode_hba.conf.  `settings.py` renders both.
  - Beside the data directory: the disk reserve, the workspace of a major upgrade, a restored directory
    that is about to take over (`.next`), and replaced directories (`.old-TIME`).
  - In the server: Flightmode's roles and replication slots, and the databases of the jobs and the drills.

After an interruption
  Creating a data directory can be repeated from any point.  A new or cloned directory is built beside the
  old one and renamed into place, and a rewind leaves a marker until it is complete.  A replaced directory
  is deleted only with a proof that it has no WAL which the other nodes lack.  If a start fails with new
  settings, the next start uses the last ones that worked.

Reading order
  port.py         the interface, which the simulator implements too
  server.py       its implementation
  settings.py     the text of the configuration files; conf/ checks and writes them
  datadir/        creates, inspects and replaces a data directory; start with initdb_clone_rewind.py
  sql/, system/   connections and queries; programs and files.  The other folders build on these two
  health/         probes of a running server, and whether it could become the primary
  limits/         measures what runs out, such as transaction IDs and sequences
  vacuum/         makes up for the counts that autovacuum loses in a promotion or a crash
  wal/            reads, keeps and fetches WAL, and keeps logical slots current on a standby
  restore/        the temporary server of a restore, and the copying of tables from it
  major_upgrade/  pg_upgrade and its rehearsal, behind a port.py of their own
  adopt/          inspects an existing server before it becomes the first node
  proxy_library/  the C library that runs in the proxy's server sessions, and its builder
"""
