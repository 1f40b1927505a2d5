"""Writes `flightmode.ahead`: the mark in a data directory that has WAL which its primary has lost."""

import asyncio
import os
import sys
from pathlib import Path
from types import SimpleNamespace

from flightmode.model.wal.lsn import Lsn
from flightmode.postgres.datadir.ahead_mark import AheadMark

config = SimpleNamespace(data_dir=Path(sys.argv[1]), uid=os.getuid(), gid=os.getgid())
asyncio.run(AheadMark(config, None).write(Lsn(0x3000148)))
