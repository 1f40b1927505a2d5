"""Gives a bench's server the replication origins that the agent keeps in a real cluster."""

from bench.harness.postgres_servers import Server
from flightmode.model.postgres.replication_origins import NAMES, ORIGINS, origin_limit_setting
from flightmode.postgres.replication_origins import CREATE, FUNCTIONS


def settings(pg_major: int = 15) -> str:
    """Return the lines of postgresql.conf that origins need."""
    return f"track_commit_timestamp = on\n{origin_limit_setting(pg_major)} = {ORIGINS}\n"


def create(server: Server) -> None:
    """Create the origins, and let every role of the database `postgres` use them."""
    with server.connect() as link:
        link.execute(CREATE, (list(NAMES),))
        link.execute(FUNCTIONS)
