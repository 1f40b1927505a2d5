"""Builds the argument lists of PostgreSQL's programs.  Pure.  No list contains a password."""

from collections.abc import Mapping
from pathlib import Path

from flightmode.postgres.settings import REWIND, SUPERUSER, PostgresConfig, member_slot_name, peer_conninfo


def postgres_argv(config: PostgresConfig) -> tuple[str, ...]:
    """The command that starts the postmaster."""
    return (str(config.bin_dir / "postgres"), "-D", str(config.data_dir))


_SEGMENT_MB = 4
"""The default is 16.  Before anybody can write, each promotion copies a whole segment to the new
timeline and syncs it (XLogInitNewTimeline of xlog.c).
For 16 MB, the disk of a small server takes 0.1 s."""


def initdb_argv(config: PostgresConfig, into: Path, password_file: Path) -> tuple[str, ...]:
    """Create a cluster with checksums.

    The superuser logs in locally, so nobody keeps its password.
    """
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


def show_setting_argv(config: PostgresConfig, name: str) -> tuple[str, ...]:
    """Print a setting's value from the configuration files.  The server need not run."""
    return (str(config.bin_dir / "postgres"), "-C", name, "-D", str(config.data_dir))


def controldata_argv(config: PostgresConfig) -> tuple[str, ...]:
    return (str(config.bin_dir / "pg_controldata"), f"--pgdata={config.data_dir}")


def slot_argv(config: PostgresConfig, member: str, verb: str) -> tuple[str, ...]:
    """Drop or create this node's slot on `member`.  `verb` is drop-slot or create-slot."""
    return (
        str(config.bin_dir / "pg_receivewal"),
        f"--dbname={_clone_conninfo(config, member)}",
        f"--slot={member_slot_name(config.name)}",
        f"--{verb}",
        "--no-password",
        *(("--if-not-exists",) if verb == "create-slot" else ()),
    )


_STALLS_S = 300
"""A clone whose disk or network stalls for longer than this starts over."""


def _clone_conninfo(config: PostgresConfig, member: str) -> str:
    """Return the connection string for a clone, under a name that no commit waits for (I5).

    With a slot, pg_basebackup reports received WAL as flushed.  Under the member's name it would
    acknowledge commits that no standby has (receivelog.c, reportFlushPosition).

    The timeouts are long: nobody waits for a clone, and a short stall must not cost hours.
    """
    # Imported here, as in `peer_conninfo`.
    from psycopg.conninfo import make_conninfo

    return make_conninfo(
        peer_conninfo(config, member),
        application_name=f"copy of {config.name}",
        options=f"-c wal_sender_timeout={_STALLS_S}s",
        keepalives_idle="30",
        keepalives_interval="10",
        tcp_user_timeout=str(_STALLS_S * 1000),
    )


def basebackup_argv(config: PostgresConfig, member: str, into: Path, spaces: Mapping[str, str]) -> tuple[str, ...]:
    """Clone `member`, with the WAL that the clone needs.  Our slot retains that WAL.

    `spaces` maps each tablespace's directory on `member` to its directory here.
    """
    # A backslash escapes "=" in a directory name (pg_basebackup's manual).
    written = [[each.replace("=", r"\=") for each in pair] for pair in sorted(spaces.items())]
    return (
        str(config.bin_dir / "pg_basebackup"),
        f"--pgdata={into}",
        f"--dbname={_clone_conninfo(config, member)}",
        f"--slot={member_slot_name(config.name)}",
        "--wal-method=stream",
        "--checkpoint=fast",
        f"--max-rate={config.copy_mb_per_s}M",
        "--no-password",
        *(f"--tablespace-mapping={there}={here}" for there, here in written),
    )


def rewind_argv(config: PostgresConfig, member: str, *, syncs: bool = True) -> tuple[str, ...]:
    """Rewind this node against `member`.  pg_rewind runs crash recovery first if it has to.

    Without `syncs`, the caller must make the directory durable.
    """
    # The planner overrates the query that lists the files, and would compile it for a long time.
    source = peer_conninfo(config, member, REWIND, dbname=SUPERUSER, options="-c jit=off")
    return (
        str(config.bin_dir / "pg_rewind"),
        f"--target-pgdata={config.data_dir}",
        f"--source-server={source}",
        *(() if syncs else ("--no-sync",)),
    )
