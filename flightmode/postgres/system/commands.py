"""Argv of every program of Postgres that we run.  Pure; no password ever stands in one."""

from collections.abc import Mapping
from pathlib import Path

from psycopg.conninfo import make_conninfo

from flightmode.postgres.settings import REWIND, SUPERUSER, PostgresConfig, conninfo, name_of


def postgres(config: PostgresConfig) -> tuple[str, ...]:
    """The postmaster."""
    return (str(config.bin_dir / "postgres"), "-D", str(config.data_dir))


_SEGMENT_MB = 4
"""Instead of 16.  Each promotion copies a whole segment to its new timeline, and syncs it, before
anybody can write (XLogInitNewTimeline of xlog.c): the disk of a small server takes 0.1 s for 16 MB.
"""


def initdb(config: PostgresConfig, into: Path, password_file: Path) -> tuple[str, ...]:
    """A new cluster with checksums; nobody keeps the superuser's password: it enters locally."""
    return (
        str(config.bin_dir / "initdb"),
        f"--pgdata={into}",
        f"--username={SUPERUSER}",
        f"--pwfile={password_file}",
        "--data-checksums",
        f"--wal-segsize={_SEGMENT_MB}",
        "--encoding=UTF8",
        "--locale=C.UTF-8",
        "--auth-local=peer",
        "--auth-host=scram-sha-256",
    )


def setting(config: PostgresConfig, name: str) -> tuple[str, ...]:
    """What a server that is not running would have for it, from its files."""
    return (str(config.bin_dir / "postgres"), "-C", name, "-D", str(config.data_dir))


def controldata(config: PostgresConfig) -> tuple[str, ...]:
    return (str(config.bin_dir / "pg_controldata"), f"--pgdata={config.data_dir}")


def slot(config: PostgresConfig, member: str, verb: str) -> tuple[str, ...]:
    """`verb`: drop-slot or create-slot, of this node's slot on `member`."""
    return (
        str(config.bin_dir / "pg_receivewal"),
        f"--dbname={_of_a_copy(config, member)}",
        f"--slot={name_of(config.name)}",
        f"--{verb}",
        "--no-password",
        *(("--if-not-exists",) if verb == "create-slot" else ()),
    )


_STALLS_S = 300
"""A copy whose disk or line takes nothing for longer is begun anew."""


def _of_a_copy(config: PostgresConfig, member: str) -> str:
    """Under a name that no commit waits for: what a copy has received is no standby's yet (I5).

    With a slot pg_basebackup reports what it has received as flushed, so under the member's name
    it would acknowledge commits (receivelog.c, reportFlushPosition).

    And with patience: nobody waits for it, and a moment's stall must not cost hours of copying.
    """
    return make_conninfo(
        conninfo(config, member),
        application_name=f"copy of {config.name}",
        options=f"-c wal_sender_timeout={_STALLS_S}s",
        keepalives_idle="30",
        keepalives_interval="10",
        tcp_user_timeout=str(_STALLS_S * 1000),
    )


def basebackup(
    config: PostgresConfig, member: str, into: Path, spaces: Mapping[str, str]
) -> tuple[str, ...]:
    """A copy of `member`, with the WAL it needs, held back by our slot.

    `spaces`: the place of each tablespace there, and here.
    """
    # With a backslash "=" is part of a name (pg_basebackup's manual).
    written = [[each.replace("=", r"\=") for each in pair] for pair in sorted(spaces.items())]
    return (
        str(config.bin_dir / "pg_basebackup"),
        f"--pgdata={into}",
        f"--dbname={_of_a_copy(config, member)}",
        f"--slot={name_of(config.name)}",
        "--wal-method=stream",
        "--checkpoint=fast",
        f"--max-rate={config.copy_mb_per_s}M",
        "--no-password",
        *(f"--tablespace-mapping={there}={here}" for there, here in written),
    )


def rewind(config: PostgresConfig, member: str) -> tuple[str, ...]:
    """Recovery of an uncleanly stopped target is done by pg_rewind itself."""
    return (
        str(config.bin_dir / "pg_rewind"),
        f"--target-pgdata={config.data_dir}",
        f"--source-server={conninfo(config, member, REWIND, dbname=SUPERUSER)}",
    )
