"""Writes `short-form.json`: records that name the ancestors of a long history by their digest."""

import asyncio
import sys
from pathlib import Path
from types import SimpleNamespace

from etcd_dump import dump_store
from samples import build_sample

from flightmode.model.backup_archive import WalReport
from flightmode.model.lsn import Lsn
from flightmode.model.member import MemberRecord
from flightmode.model.restorable_wal import RestorableWal
from flightmode.model.timeline import TimelineHistory, TimelineSwitch
from flightmode.store import codec, keys
from flightmode.store.port import Put
from flightmode.store.short_form_store import ShortFormStore
from simulator.memory.store import MemoryCluster, MemoryStore

HISTORY = TimelineHistory(21, tuple(TimelineSwitch(timeline, Lsn(timeline << 24)) for timeline in range(1, 21)))


async def write(into):
    store = MemoryStore(MemoryCluster())
    short = ShortFormStore(store.read, store.commit, SimpleNamespace(are_ready=True))
    kinds = {
        keys.member("shop", "ams"): MemberRecord,
        keys.restorable_wal("shop"): RestorableWal,
        keys.duty_report("shop", "archive"): WalReport,
    }
    written = {key: codec.dump(build_sample(kind, given={TimelineHistory: HISTORY})) for key, kind in kinds.items()}
    for key, record in written.items():
        await short.commit((), (Put(key, record),))
    await dump_store(store, written, into / "short-form.json")


asyncio.run(write(Path(sys.argv[1])))
