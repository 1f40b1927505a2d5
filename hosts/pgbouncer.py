"""Unpacks Debian 13's PgBouncer for `bench/pooling/proxy.py`.  Debian 12's has no prepared statements.

python -m hosts.pgbouncer
"""

from pathlib import Path
from typing import Final

from hosts.image import CACHE, made_once
from hosts.pgdg import unpacked

_HOME: Final = CACHE / "pgbouncer-trixie"
PROGRAM: Final = _HOME / "run"


def _unpack(draft: Path) -> None:
    """It needs Debian 13's C library.  Its other libraries come with Debian 12's PgBouncer."""
    unpacked(draft, "pgbouncer", "trixie")
    (found,) = unpacked(draft, "libc6", "trixie").glob("usr/lib/*/ld-linux*")
    loader, script = _HOME / found.relative_to(draft), draft / PROGRAM.name
    program = _HOME / "pgbouncer/usr/sbin/pgbouncer"
    script.write_text(f'#!/bin/sh\nexec {loader} --library-path {loader.parent} {program} "$@"\n')
    script.chmod(0o755)


if __name__ == "__main__":
    made_once(CACHE, _HOME.name, _unpack)
