"""Reads the changes of leader from etcd."""

from flightmode.model.cluster.cluster_state import LeaderChange
from flightmode.store import codec, keys
from flightmode.store.port import Store


async def read_leader_changes(store: Store, cluster: str) -> list[LeaderChange]:
    """Return those that this version can read.  Raises StoreError."""
    taken = await store.read(keys.history_prefix(cluster))
    return list(filter(None, (codec.load_from_snapshot(LeaderChange, taken, key) for key in taken.entries)))
