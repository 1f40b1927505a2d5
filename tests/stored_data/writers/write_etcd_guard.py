"""Writes `guard-served/` and `guard-rejoining/`: the guard's directory after a start, and during a repair."""

import sys
from pathlib import Path

from flightmode.process import durable_write
from flightmode.store.etcd_local_member import LocalEtcdMember

ARGV = ["--name=ams", "--initial-advertise-peer-urls=", "--advertise-client-urls=", "--data-dir=data"]

for marker in ("served", "rejoining"):
    directory = Path(sys.argv[1], f"guard-{marker}")
    directory.mkdir()
    durable_write.write_file(getattr(LocalEtcdMember(directory, ARGV), marker), "")
