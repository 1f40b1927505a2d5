"""Gives a bench's server the replication origins that the agent keeps in a real cluster."""

import psycopg
from postgres_servers import HOST, Server

from flightmode.model.replication_origins import NAMES, ORIGINS, origin_limit_setting
from flightmode.postgres.replication_origins import CREATE, FUNCTIONS


def settings(pg_major: int = 15) -> str:
    """Return the lines of postgresql.conf that origins need."""
    return f"track_commit_timestamp = on\n{origin_limit_setting(pg_major)} = {ORIGINS}\n"


def create(server: Server) -> None:
    """Create the origins, and let every role of the database `postgres` use them."""
    with server.connect() as link:
        link.execute(CREATE, (list(NAMES),))
        link.execute(FUNCTIONS)


def marks_commits(port: int) -> bool:
    """Commit through the proxy at this port.  Return whether the commit got an origin."""
    with psycopg.connect(host=HOST, port=port, user="postgres", autocommit=True) as link:
        link.execute("UPDATE pgbench_branches SET bbalance = bbalance")
        last = link.execute("SELECT roident <> 0 FROM pg_last_committed_xact()")
        return last.fetchone() == (True,)
