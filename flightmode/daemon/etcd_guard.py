"""`python -m flightmode.daemon.etcd_guard start DIRECTORY ETCD…`: checks the member's data, and becomes etcd.

A member with whole data starts at once, and asks nobody.  `model/cluster/etcd_start.py` has the rule for all others.
"""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from flightmode.model.cluster.etcd_start import EtcdData
from flightmode.path_exists import path_exists
from flightmode.process import durable_write
from flightmode.signals import reset_signals
from flightmode.store.etcd_local_member import LocalEtcdMember


def start_etcd(guard_dir: Path, argv: Sequence[str]) -> None:
    """Become etcd, or exit if that is not safe.  Raises OSError."""
    local = LocalEtcdMember(guard_dir, argv)
    # With that variable, a person has chosen this member's data, whatever it lacks.
    if os.environ.get("ETCD_FORCE_NEW_CLUSTER") != "true" and local.judge_data() is not EtcdData.WHOLE:
        # Imported here, so that an ordinary start does not wait for etcd's client to load.
        from flightmode.store.etcd_rejoin import arrange_start

        if (variables := asyncio.run(arrange_start(local))) is None:
            sys.exit("etcd does not start without its votes: flightmode explain FM661")
        os.environ.update(variables)
    local.note_start()
    if path_exists(local.rejoining) or not path_exists(local.served):
        # It stays in the unit's cgroup, so it ends with etcd.
        module = [sys.executable, *sys.orig_argv[1 : -len(argv) - 2]]
        subprocess.run(["setsid", "--fork", *module, "finish", str(guard_dir), *argv], check=True)
    os.execvp(argv[0], list(argv))


def finish_start(guard_dir: Path, argv: Sequence[str]) -> None:
    """Record that this machine has a log, and get a new member its vote.  Raises OSError."""
    local = LocalEtcdMember(guard_dir, argv)
    while not path_exists(local.data / "wal"):
        time.sleep(0.1)
    durable_write.write_file(local.served, "")
    if path_exists(local.rejoining):
        from flightmode.store.etcd_rejoin import claim_vote

        asyncio.run(claim_vote(local))


if __name__ == "__main__":
    reset_signals()
    try:
        {"start": start_etcd, "finish": finish_start}[sys.argv[1]](Path(sys.argv[2]), sys.argv[3:])
    except OSError as failure:
        sys.exit(f"can't check etcd's member: {failure}. See: flightmode explain FM661")
