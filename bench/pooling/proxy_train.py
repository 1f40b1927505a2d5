"""Runs the training load for a profile-guided build of the proxy: mostly common requests.

    python bench/pooling/proxy_train.py DIRECTORY      (`./dev wheel` runs it)

The profile goes to that directory.  The compiler treats any path that this load misses as rare.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from bench.harness.postgres_servers import BIN, HOST
from bench.pooling import proxy_load as load
from bench.pooling.proxy import BLOCK, WRITES, stage
from bench.pooling.proxy_peers import Flightmode, Front

SHIPPED = Path(__file__).with_name("installed_proxy.py")
CLIENTS = (1, 8, 64)


def main(counts: Path) -> None:
    with stage() as (_, front):
        # Where the servers' user may write.
        os.environ["LLVM_PROFILE_FILE"] = f"{front.home}/%p.profraw"
        with _running(front) as peer:
            _transactions(peer)
        with _running(replace(front, tls=True, server_tls=True)) as peer:
            _transactions(peer)
            # A new connection for each transaction, by libpq: that is who mostly comes.
            _pgbench(peer, "-n", "-S", "-C", "-c", "16", "-t", "150")
        for found in front.home.glob("*.profraw"):
            shutil.copy(found, counts)


@contextmanager
def _running(front: Front) -> Iterator[Flightmode]:
    """It writes its counts as it ends by itself."""
    peer = Flightmode(front, program=SHIPPED)
    try:
        peer.start()
        yield peer
        assert peer.process is not None
        assert peer.process.stdin is not None
        peer.process.stdin.close()
        if peer.process.wait(timeout=30) != 0:
            raise RuntimeError(f"the proxy did not end well: {peer.log_tail()}")
    finally:
        peer.stop()


def _transactions(peer: Flightmode) -> None:
    # With a COPY.
    _pgbench(peer, "-q", "-i")
    for mode in ("simple", "extended", "prepared"):
        for clients in CLIENTS:
            each = str(12_800 // clients)
            _pgbench(peer, "-n", "-S", "-M", mode, "-c", str(clients), "-t", each)
        for script in (BLOCK, *WRITES.values()):
            _pgbench(peer, "-n", "-f", str(script), "-M", mode, "-c", "8", "-t", "400")
        # Transactions with several statements that write.
        _pgbench(peer, "-n", "-M", mode, "-c", "8", "-t", "200")


def _pgbench(peer: Flightmode, *how: str) -> None:
    address = ["-h", HOST, "-p", str(peer.port), "-U", "postgres", "postgres"]
    secret = {"PGPASSWORD": load.PASSWORD.decode()}
    argv = [str(BIN / "pgbench"), *how, *address]
    subprocess.run(argv, env=os.environ | secret, check=True, capture_output=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
