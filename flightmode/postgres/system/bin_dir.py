"""Finds this machine's PostgreSQL programs and checks their version."""

import re
from pathlib import Path

from flightmode.errors import ConfigInvalid, PostgresCommandFailed
from flightmode.path_exists import path_exists
from flightmode.postgres.system.run_program import run_as_current_user

_VERSION = re.compile(r"\(PostgreSQL\) (\d+)")
_NEEDED = ("postgres", "initdb", "pg_basebackup", "pg_controldata", "pg_receivewal", "pg_rewind")


def expected_bin_dir(configured: Path | None, major: int) -> Path:
    """Return where the programs of `major` should be.  They need not exist.

    A configured path may be that of another major version.  If its parent's name ends with a
    version, that number is replaced: `/opt/postgresql-15/bin` leads to `/opt/postgresql-18/bin`.
    """
    if configured is None:
        return Path(f"/usr/lib/postgresql/{major}/bin")
    parent = re.sub(r"(?<![\d.])[12]\d$", str(major), str(configured.parent))
    return Path(parent) / configured.name


def find_bin_dir(configured: Path | None, major: int) -> Path:
    """Return the directory with this major version's programs.  The default is Debian's.

    Raises ConfigInvalid if they are missing or of another version.  Another version would only
    refuse the data directory when it starts.
    """
    bin_dir = configured or Path(f"/usr/lib/postgresql/{major}/bin")
    problem = _find_bin_dir_problem(bin_dir, major)
    if problem is not None:
        hint = f"apt-get install postgresql-{major}"
        raise ConfigInvalid("flightmode.toml", (f"postgres.bin_dir: {problem}",), hint=hint)
    return bin_dir


def _find_bin_dir_problem(bin_dir: Path, major: int) -> str | None:
    missing = [name for name in _NEEDED if not path_exists(bin_dir / name)]
    if missing:
        return f"there is no PostgreSQL {major} in {bin_dir}: missing {', '.join(missing)}"
    try:
        said = _read_version_output(bin_dir)
    except PostgresCommandFailed as failure:
        return failure.message
    if _parse_major_version(said) != major:
        return f"expected PostgreSQL {major}, but {bin_dir} has {said!r}"
    return None


def read_programs_major(bin_dir: Path) -> int:
    """The major version of the programs there.  Raises PostgresCommandFailed."""
    said = _read_version_output(bin_dir)
    major = _parse_major_version(said)
    if major is None:
        raise PostgresCommandFailed(f"{bin_dir}/postgres says {said!r}")
    return major


def _read_version_output(bin_dir: Path) -> str:
    return run_as_current_user((str(bin_dir / "postgres"), "--version")).strip()


def _parse_major_version(said: str) -> int | None:
    found = _VERSION.search(said)
    return int(found[1]) if found else None
