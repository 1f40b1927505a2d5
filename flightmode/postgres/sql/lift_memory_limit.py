"""Lifts the limit on memory for one process of the server, which does maintenance for us.

PostgreSQL holds several copies of a value that it writes out or reads in.  So under the limit of
`system/memory_limit.py`, an export or a restore could fail at a value that the database has stored.

The server runs prlimit(1) itself.  So the caller's system user and sandbox do not matter, and neither
does the release that has started the server.  Only a superuser may make the server run a program.
"""

from typing import Final

from flightmode.postgres.system.memory_limit import LIFTED_BYTES

NO_PARALLEL_WORKERS: Final = "SET max_parallel_workers = 0"
"""For the lifted session.  The postmaster starts its workers, so they would have the limit."""


def build_lift_statement(pid: int | str) -> str:
    """Return the superuser's statement for that process.  A text is a placeholder for its pid.

    A failure only goes to the server's log, because most work needs no more memory than the limit.
    It fails if the process has ended, or if the machine's owner has set a hard limit.
    """
    return f"COPY (SELECT WHERE false) TO PROGRAM 'prlimit --pid={pid} --data={LIFTED_BYTES}: || true'"
