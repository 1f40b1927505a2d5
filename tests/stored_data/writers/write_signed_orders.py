"""Writes `signed-orders.json`: signed records, and a certificate whose keys are encrypted."""

import asyncio
import sys
from dataclasses import replace
from pathlib import Path

from etcd_dump import dump_store
from samples import build_sample

from flightmode.model.cluster import Request
from flightmode.model.entry import Certificate, Wishes
from flightmode.model.order_keys import OrderKeys
from flightmode.store import codec, keys
from flightmode.store.port import Put
from flightmode.store.signed import SignedStore
from simulator.memory.store import MemoryCluster, MemoryStore


async def write(into):
    (into / "order-key").write_text(OrderKeys(("the-order-key",)).render_file())
    store = MemoryStore(MemoryCluster())
    signed = SignedStore(store, "shop", lambda: OrderKeys(("the-order-key",)))
    written = {
        keys.request("shop", "switchover"): codec.dump(build_sample(Request)),
        keys.entry_record("shop", "wishes"): codec.dump(build_sample(Wishes)),
        keys.entry_record("shop", "certificate"): codec.dump(replace(build_sample(Certificate), is_sealed=True)),
    }
    for key, record in written.items():
        await signed.commit((), (Put(key, record),))
    await dump_store(store, written, into / "signed-orders.json")


asyncio.run(write(Path(sys.argv[1])))
