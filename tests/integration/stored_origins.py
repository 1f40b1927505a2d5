"""The replication origins and functions that version 0.2.0 left in a cluster."""

from pathlib import Path

from flightmode.postgres.replication_origin_limit import ORIGINS

FUNCTIONS = Path(__file__).with_name("stored_origin_functions.sql").read_text()


def create_origins_sql(prefix: str = "flightmode_proxy_") -> str:
    return f"SELECT pg_replication_origin_create('{prefix}' || n) FROM generate_series(0, {ORIGINS - 1}) AS n"
