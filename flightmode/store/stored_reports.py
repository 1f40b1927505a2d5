"""Reads the stewards' reports and requests from one snapshot of etcd."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Protocol

from flightmode.health.machine_load_history import MachineReadings
from flightmode.model.monitoring.external_service_probes import NodeProofs
from flightmode.store import codec, keys
from flightmode.store.port import Store, StoreSnapshot


class ReportReader(Protocol):
    """Reads what the stewards have published.  Raises StoreError."""

    async def read_report[T](self, kind: type[T], duty: str) -> T | None:
        """Return a duty's latest report."""

    async def read_readings(self) -> tuple[MachineReadings, ...]:
        """Return the measurements of all machines."""


@dataclass(slots=True)
class StoredReports:
    """The first read takes the snapshot, and all others use it."""

    cluster: str
    take_snapshot: Callable[[], Awaitable[StoreSnapshot]]
    _taken: StoreSnapshot | None = field(default=None, kw_only=True)

    async def read_report[T](self, kind: type[T], duty: str) -> T | None:
        return await self._read_key(kind, keys.duty_report(self.cluster, duty))

    async def read_request[T](self, kind: type[T], duty: str) -> T | None:
        return await self._read_key(kind, keys.duty_request(self.cluster, duty))

    async def read_readings(self) -> tuple[MachineReadings, ...]:
        below = keys.readings_prefix(self.cluster)
        names = [key for key in sorted((await self._cached_snapshot()).entries) if key.startswith(below)]
        found = [await self._read_key(MachineReadings, key) for key in names]
        return tuple(each for each in found if each is not None)

    async def _read_key[T](self, kind: type[T], key: str) -> T | None:
        return codec.load_from_snapshot(kind, await self._cached_snapshot(), key)

    async def _cached_snapshot(self) -> StoreSnapshot:
        if self._taken is None:
            self._taken = await self.take_snapshot()
        return self._taken


async def read_node_proofs(store: Store, cluster: str) -> tuple[NodeProofs, ...]:
    """Return what each node has proved of the outside services.  Raises StoreError."""
    return decode_node_proofs(await store.read(keys.proofs_prefix(cluster)), cluster)


def decode_node_proofs(taken: StoreSnapshot, cluster: str) -> tuple[NodeProofs, ...]:
    """Return the readable proofs in a snapshot."""
    entries = (entry for key, entry in taken.entries.items() if key.startswith(keys.proofs_prefix(cluster)))
    return tuple(filter(None, (codec.load_if_readable(NodeProofs, entry.value) for entry in entries)))
