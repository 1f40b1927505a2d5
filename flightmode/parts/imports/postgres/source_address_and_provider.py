"""The address of the server that an import reads, and what its provider is known to do.  Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Self

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from flightmode.errors import RequestWrong

_HELP: Final = "flightmode import --help"
_EXAMPLE: Final = "postgres://USER@HOST:5432/DATABASE"
_SYSTEM_CAS: Final = "/etc/ssl/certs/ca-certificates.crt"
_ALWAYS: Final = {
    # First aid never signals a session with such a name.
    "application_name": "flightmode import",
    "connect_timeout": "15",
    "keepalives_idle": "20",
    "keepalives_interval": "10",
    "keepalives_count": "4",
}
_ACCEPTED: Final = frozenset({"host", "port", "user", "dbname", "sslmode", "sslrootcert", "channel_binding", "options"})
"""Other parameters could make libpq log in with the node's own files."""
_MODES: Final = ("disable", "require", "verify-ca", "verify-full")


@dataclass(frozen=True, slots=True)
class ImportSource:
    """Where the source is, and how to log in."""

    words: Mapping[str, str]
    """The parameters of libpq, without the password."""
    password: str = field(repr=False)

    @classmethod
    def parse(cls, url: str) -> Self:
        """Read a URL or a connection string.  Raises RequestWrong, which never quotes it."""
        try:
            words = {name: str(value) for name, value in conninfo_to_dict(url).items()}
        except psycopg.Error, UnicodeError:
            text = f"the source must look like {_EXAMPLE}, with only libpq's own parameters"
            raise RequestWrong(text, hint=_HELP) from None
        password = words.pop("password", "")
        words = {name: value for name, value in words.items() if name not in _ALWAYS}
        if words.get("sslmode", "prefer") in ("prefer", "allow"):
            words["sslmode"] = "require"
        if problem := _find_conninfo_problem(words):
            raise RequestWrong(problem, hint=_HELP)
        if words.get("sslrootcert") == "system":
            words |= {"sslmode": "verify-full", "sslrootcert": _SYSTEM_CAS}
        if words["sslmode"].startswith("verify"):
            words.setdefault("sslrootcert", _SYSTEM_CAS)
        return cls({"port": "5432"} | words, password)

    def __str__(self) -> str:
        return "{user}@{host}:{port}/{dbname}".format_map(self.words)

    @property
    def conninfo_without_password(self) -> str:
        """The connection string for a program's arguments."""
        return make_conninfo(**_ALWAYS, **self.words)

    @property
    def conninfo_with_password(self) -> str:
        """The connection string with the password."""
        return make_conninfo(self.conninfo_without_password, password=self.password)

    def is_transaction_pooler(self, *, has_other_pid: bool) -> bool:
        """Whether a pooler may give our session's settings to the application.

        A pooler makes up the process ID that it sends at login.  So do Neon's direct address and
        Supabase's session pooler, but they keep one server for the whole session.
        """
        host, port = self.words["host"].lower(), self.words["port"]
        if host.endswith(".neon.tech"):
            return "-pooler." in host
        if host.endswith((".supabase.com", ".supabase.co")):
            return port != "5432"
        return has_other_pid


def _find_conninfo_problem(words: Mapping[str, str]) -> str:
    if missing := [name for name in ("user", "host", "dbname") if not words.get(name)]:
        return f"the source has no {' and no '.join(missing)}: write it like {_EXAMPLE}"
    port = words.get("port", "5432")
    if "@" in words["host"] + words["dbname"] or not (port.isascii() and port.isdigit()):
        return "the source needs one host and one port. In a password, write @ as %40 and / as %2F"
    if words["host"].startswith("/") or "," in words["host"]:
        return "the source must be one host name or address, which the primary can reach"
    if unknown := sorted(words.keys() - _ACCEPTED):
        return f"remove {', '.join(unknown)} from the source's URL: an import can't use that"
    if words["sslmode"] not in _MODES:
        return f"sslmode must be one of {', '.join(_MODES)}"
    return ""


@dataclass(frozen=True, slots=True)
class PostgresProvider:
    """A company that runs PostgreSQL for others."""

    name: str
    role: str
    """A role that only its servers have."""
    to_follow: str
    """What allows logical replication there."""
    schemas: tuple[str, ...] = ()
    extensions: tuple[str, ...] = ()
    """Its own schemas and extensions, which work nowhere else."""


OTHER: Final = PostgresProvider(
    "PostgreSQL", "", "Set wal_level = logical and restart the source, and give your role REPLICATION"
)
PROVIDERS: Final = (
    PostgresProvider(
        "Amazon RDS",
        "rds_superuser",
        "Set rds.logical_replication = 1 in the parameter group, reboot the instance, and run "
        "GRANT rds_replication TO your role",
        ("aws_commons", "aws_lambda", "aws_s3", "rds_tools"),
        ("aws_commons", "aws_lambda", "aws_s3", "rds_tools", "apg_plan_mgmt"),
    ),
    PostgresProvider(
        "Supabase",
        "supabase_admin",
        "Use the direct connection (db.PROJECT.supabase.co), which needs IPv6 or the IPv4 add-on",
        (
            *("auth", "storage", "realtime", "_realtime", "graphql", "graphql_public", "vault"),
            *("pgsodium", "pgsodium_masks", "pgbouncer", "net", "extensions"),
            *("supabase_functions", "supabase_migrations"),
        ),
        ("pg_graphql", "pg_net", "pgjwt", "pgsodium", "supabase_vault"),
    ),
    PostgresProvider(
        "Neon",
        "neon_superuser",
        "Enable logical replication in the project's settings",
        ("neon", "neon_migration"),
        ("neon", "neon_utils"),
    ),
    PostgresProvider(
        "Heroku",
        "heroku_admin",
        "Heroku gives its customers no replication rights: import without --follow",
        ("_heroku",),
    ),
)
"""Heroku comes last: its newer servers run on Amazon's, and the last match counts."""


def detect_provider(roles: list[str]) -> PostgresProvider:
    """Recognise the provider by the source's roles."""
    return next((each for each in reversed(PROVIDERS) if each.role in roles), OTHER)
