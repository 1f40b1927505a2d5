"""Asks a running server, before its adoption, which clients could not connect afterwards."""

import json
import os
import pwd
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from flightmode.errors import PostgresCommandFailed
from flightmode.postgres.sql.login import PINNED
from flightmode.postgres.sql.templates import quote_qualified_name
from flightmode.postgres.system.run_program import run_as_current_user

_SOCKET_LINE: Final = 4
"""In postmaster.pid (miscadmin.h); the port is in the line before."""
_ASKED: Final = """
SELECT json_build_object(
    'md5', (SELECT coalesce(json_agg(rolname ORDER BY rolname), '[]') FROM pg_authid
        WHERE rolpassword LIKE 'md5%' AND rolcanlogin),
    'clients', (SELECT coalesce(json_agg(DISTINCT host(client_addr)), '[]') FROM pg_stat_activity
        WHERE backend_type = 'client backend' AND NOT client_addr <<= '127.0.0.0/8'
            AND client_addr <> '::1'))
"""
_CRON: Final = ("etc/crontab", "etc/cron.d/*", "etc/cron.*ly/*", "var/spool/cron/crontabs/*")
_USES_POSTGRES: Final = re.compile(r"^(?!\s*#).*\b(?:pg_dump(?:all)?|psql|vacuumdb)\b", re.M)


@dataclass(frozen=True, slots=True)
class OldClientFacts:
    """Facts that only a running server can report."""

    md5: tuple[str, ...]
    """Roles whose passwords are stored as md5."""
    clients: tuple[str, ...]
    """Addresses of other machines that are connected now."""


def query_client_facts(programs: Path, data_dir: Path) -> OldClientFacts | None:
    """Query the server over its socket, as the user postgres.  Return None if that login fails."""
    lines = (data_dir / "postmaster.pid").read_text().splitlines()
    port, socket = lines[_SOCKET_LINE - 1], lines[_SOCKET_LINE]
    owner = pwd.getpwuid(data_dir.stat().st_uid).pw_name
    drops = ["runuser", "-u", owner, "--"] if os.geteuid() == 0 else []
    where = ["-w", "-U", "postgres", "-d", f"dbname=template1 options='{PINNED}'", "-h", socket, "-p", port]
    try:
        answer = run_as_current_user([*drops, str(programs / "psql"), "-XqAt", *where, "-c", _ASKED])
    except PostgresCommandFailed:
        return None
    told: dict[str, Any] = json.loads(answer)
    return OldClientFacts(tuple(told["md5"]), tuple(told["clients"]))


def list_lockout_warnings(past: OldClientFacts) -> Iterator[str]:
    """Yield what the operator must do so that no client is locked out."""
    if past.md5:
        again = " and ".join(f"\\password {_quote_role_for_psql(role)}" for role in past.md5)
        yield (
            f"the proxy can't log in as {', '.join(past.md5)}: the password is stored as md5, "
            "which is not safe. Set it again in psql (the same password will do): "
            f"SET password_encryption = 'scram-sha-256'; then {again}"
        )
    if past.clients:
        yield (
            f"these machines are connected now: {', '.join(past.clients)}. The firewall only "
            "accepts nodes, [provision.apps] and [provision] clients: add the machines there"
        )


def _quote_role_for_psql(role: str) -> str:
    """Quote a role name for psql (its manual, "Meta-Commands")."""
    if re.fullmatch("[a-z_][a-z0-9_]*", role):
        return role
    return quote_qualified_name(role)


def find_postgres_cron_jobs(root: Path = Path("/")) -> list[str]:
    """Return the cron files that run psql, pg_dump or vacuumdb."""
    found = [path for pattern in _CRON for path in sorted(root.glob(pattern)) if path.is_file()]
    return [str(each) for each in found if _USES_POSTGRES.search(each.read_text(errors="replace"))]
