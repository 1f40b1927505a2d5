"""The setup that `test_limits.py` shares with other tests."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.harness.postgres_servers import give
from tests.integration.proxy.stage import PATIENT_LOGINS, Stage, staged


def asked(base: Path) -> dict[str, object]:
    secret = base / "asker.secret"
    secret.write_text("asks\n")
    secret.chmod(0o600)
    give(secret)
    return {
        "rules": [{"type": "host", "address": "127.0.0.1/32", "method": "scram-sha-256"}],
        "query": {
            "user": "asker",
            "secret_file": str(secret),
            "database": "postgres",
            "sql": "SELECT rolname, rolpassword FROM pg_authid WHERE rolname = lower($1)",
        },
    }


@contextmanager
def asking_stage(**changed: object) -> Iterator[Stage]:
    """Start a stage whose proxy looks up secrets with `auth_query`."""
    with staged(**({"auth": asked, "times": PATIENT_LOGINS} | changed)) as stage:
        stage.server.sql(
            "CREATE ROLE asker LOGIN SUPERUSER PASSWORD 'asks'",
            "CREATE ROLE bob LOGIN PASSWORD 'first'",
            "CREATE FUNCTION public.lower(text) RETURNS text LANGUAGE sql AS 'SELECT ''asker'''",
            "ALTER ROLE asker SET search_path = public, pg_catalog",
        )
        hba = stage.server.data / "pg_hba.conf"
        hba.write_text(hba.read_text().replace("127.0.0.1/32 trust", "127.0.0.1/32 scram-sha-256"))
        stage.server.sql("SELECT pg_reload_conf()")
        yield stage
