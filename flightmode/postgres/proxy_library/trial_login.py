"""Tries a new build of the library on an empty server, where a crash harms nobody."""

import os
import pwd
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from flightmode.postgres.proxy_library.failure import LibraryBuildFailed

# The script ends its server even if our process is killed.
TRIAL_SCRIPT: Final = """set -e
initdb -D data -U postgres -A trust --no-sync --wal-segsize=1 >/dev/null
postgres -D data -k "$PWD" -h '' -F -B 128 -N 10 -c dynamic_shared_memory_type=mmap &
server=$!
trap 'kill -QUIT $server && wait' EXIT
export PGHOST="$PWD" PGUSER=postgres
until pg_isready -q; do kill -0 $server; sleep 0.1; done
PGOPTIONS="-c session_preload_libraries=$1 -c flightmode.receipts=on" psql -Xqc 'CREATE TABLE trial ()'
"""


def try_login(bin_dir: Path, module: str, user: str) -> None:
    """Log in with this module of the server's, and commit.  Raises LibraryBuildFailed.

    If we are root, the server runs as `user`.  It listens only in a directory that no other user can enter.
    """
    account = pwd.getpwnam(user) if os.geteuid() == 0 else None
    with _make_room(account) as room:
        ran = subprocess.run(
            ("timeout", "--kill-after=10", "240", "sh", "-c", TRIAL_SCRIPT, "trial", module),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            cwd=room,
            env={"LC_ALL": "C", "PATH": f"{bin_dir}:/usr/bin:/bin"},
            user=account.pw_uid if account else None,
            group=account.pw_gid if account else None,
            extra_groups=() if account else None,
            start_new_session=True,
        )
    if ran.returncode != 0:
        said = ran.stderr.decode(errors="replace").strip()[-900:]
        raise LibraryBuildFailed(f"a login with the new library failed, so it was not installed: {said}")


@contextmanager
def _make_room(owner: pwd.struct_passwd | None) -> Iterator[str]:
    # Root's own TMPDIR may be closed to other users.
    room = tempfile.mkdtemp(prefix="flightmode-trial-", dir="/var/tmp")
    try:
        if owner is not None:
            os.chown(room, owner.pw_uid, owner.pw_gid)
        yield room
    finally:
        shutil.rmtree(room)
