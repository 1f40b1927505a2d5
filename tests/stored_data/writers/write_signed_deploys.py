"""Writes a machine's signed `deploys.json`, and `signed-orders.json` with the encrypted records of the releases."""

import asyncio
import sys
from pathlib import Path

from etcd_dump import dump_store
from samples import build_sample

from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.releases import OrderProgress, ReleasesRecord
from flightmode.model.cluster.signing_keys import OrderKeys
from flightmode.parts.app.operations.record_copies import dump_copy
from flightmode.parts.app.store.records import ReleaseRecords
from flightmode.store import codec, keys
from flightmode.store.signed_store import SignedStore
from simulator.memory.store import MemoryCluster, MemoryStore

KEYS = OrderKeys(("the-order-key",))


async def write(into):
    (into / "order-key").write_text(KEYS.render_file())
    (into / "deploys.json").write_text(dump_copy(build_sample(DeployRecord), KEYS.keys, "/srv/app/deploys.json"))
    store = MemoryStore(MemoryCluster())
    records = ReleaseRecords(SignedStore(store, "shop", lambda: KEYS), "shop")
    record = build_sample(ReleasesRecord)
    progress = build_sample(OrderProgress)
    await records.update(lambda _: record)
    await records.write_progress(progress)
    written = {keys.releases_record("shop"): codec.dump(record), keys.releases_progress("shop"): codec.dump(progress)}
    await dump_store(store, written, into / "signed-orders.json")


asyncio.run(write(Path(sys.argv[1])))
