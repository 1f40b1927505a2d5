"""Runs or deletes a staging copy as the copy's own system user, on the steward's order.

    python -m flightmode.daemon.staging_runner HOME BIN_DIR

The steward has no right to change its user.  It connects to a socket, and systemd starts this
process with the connection as its input and output.  The steward sends one line, `run` or `empty`.
The copy runs until the connection closes.  If its server or its proxy fails, both end.
"""

import json
import os
import select
import signal
import subprocess
import sys
from pathlib import Path
from typing import Final

from flightmode import _native
from flightmode.model.backups.staging_copy_record import EMPTY, RUN, SETTINGS
from flightmode.parts.staging.postgres import chown_and_empty_directory
from flightmode.path_exists import path_exists
from flightmode.postgres.system.bin_dir import expected_bin_dir
from flightmode.proxy.staging_proxy import log_refused_logins, start_staging_proxy
from flightmode.signals import reset_signals

_LOOKS_EVERY_S: Final = 0.2


def main() -> None:
    """Carry out one order."""
    home, bin_dir = map(Path, sys.argv[1:])
    if os.geteuid() == 0:
        owner = home.stat()
        os.setgroups([])
        os.setgid(owner.st_gid)
        os.setuid(owner.st_uid)
    order = sys.stdin.buffer.readline()
    if order == RUN:
        _run_copy_with_proxy(home, bin_dir)
    elif order == EMPTY:
        chown_and_empty_directory.empty_directory(home)


def _run_copy_with_proxy(home: Path, bin_dir: Path) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    chown_and_empty_directory.stop_server(home)
    proxy = start_staging_proxy((home / SETTINGS).read_text())
    try:
        _run_postgres(home, bin_dir, proxy)
    finally:
        proxy.stop()


def bin_dir_for_data(data_dir: Path, bin_dir: Path) -> Path:
    """The copy may be from before a major upgrade, and the unit may be too.

    A configured path may end with a number that is no version of PostgreSQL.
    """
    other = expected_bin_dir(bin_dir, int((data_dir / "PG_VERSION").read_text()))
    return other if path_exists(other / "postgres") else bin_dir


def _run_postgres(home: Path, bin_dir: Path, proxy: _native.Proxy) -> None:
    bin_dir = bin_dir_for_data(home / "data", bin_dir)
    with (home / "log").open("ab") as log:
        server = subprocess.Popen(
            (bin_dir / "postgres", "-D", home / "data"),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd="/",
            env={"LC_ALL": "C", "PATH": "/usr/bin:/bin"},
        )
    try:
        while server.poll() is None and not select.select([sys.stdin], [], [], 0)[0]:
            log_refused_logins(proxy, _LOOKS_EVERY_S)
    finally:
        server.send_signal(signal.SIGINT)
        if server.wait() != 0:
            failed = {"event": "the staging copy's server has failed", "log": str(home / "log")}
            print(json.dumps(failed), file=sys.stderr)


if __name__ == "__main__":
    reset_signals()
    main()
