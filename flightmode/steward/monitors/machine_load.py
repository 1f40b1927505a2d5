"""The duty `readings`: how busy this machine is, and whether it needs updates or a reboot."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from flightmode.health.machine_load_history import HourlyPeak, MachineReadings, add_load_sample
from flightmode.machine.port import CHECK_PENDING_EVERY_S, CHECK_UPDATES_EVERY_S, Machine, MachineLoad, PendingUpdates
from flightmode.steward.duty import DutyContext
from flightmode.store import codec, keys
from flightmode.store.port import Put, Store

NAME: Final = "readings"
EVERY_S: Final = 60.0
_PUBLISH_S: Final = 300.0


class MachineReadingsDuty:
    """The readings of one node."""

    def __init__(
        self, me: str, cluster: str, store: Store, machine: Machine, wall_s: Callable[[], float], configured_major: int
    ) -> None:
        self._configured_major = configured_major
        self._me, self._key = me, keys.load_reading(cluster, me)
        self._store, self._machine, self._wall_s = store, machine, wall_s
        self._readings: MachineReadings | None = None
        self._published_s = self._looked_s = -1e18

    async def work(self, context: DutyContext) -> None:
        """Measure the machine.  Raises StoreError, and then the next round publishes again."""
        wall_s, load = self._wall_s(), self._machine.measure_load()
        clients = next((m.readiness for m in context.members if m.name == self._me), None)
        if self._readings is None:
            self._readings = await self._load_previous_readings()
        is_new, known = self._readings is None, self._update_machine_sizes(load, wall_s)
        if clients is not None and clients.connections_max != known.connections_max:
            known = replace(known, connections_max=clients.connections_max)
            self._published_s = -1e18
        now = add_load_sample(known, _build_hour_sample(load, wall_s, 0 if clients is None else clients.connections))
        if is_new:
            # A new cluster has more urgent work than apt, which needs seconds of a processor.
            self._readings = now
            return
        if (stale := self._machine.list_stale_units()) != now.stale:
            # Packages have changed, or `upgrade --system` has run.
            now, self._published_s = replace(now, stale=stale), -1e18
            self._looked_s = -1e18
        pending = now.reboot or now.updates or now.unseen
        if not 0 <= wall_s - self._looked_s < (CHECK_PENDING_EVERY_S if pending else CHECK_UPDATES_EVERY_S):
            now, self._looked_s = (_add_update_status(now, await self._machine.check_pending_updates()), wall_s)
        now = replace(
            now,
            due_since_wall_s=_find_due_since_s(now),
            postgres_major=context.state.postgres_major(self._configured_major),
        )
        self._readings = now
        if not 0 <= wall_s - self._published_s < _PUBLISH_S:
            await self._store.commit((), (Put(self._key, codec.dump(now)),))
            self._published_s = wall_s

    async def _load_previous_readings(self) -> MachineReadings | None:
        """Return the readings that this node published before its steward restarted."""
        entry = (await self._store.read(self._key)).entries.get(self._key)
        return None if entry is None else codec.load_if_readable(MachineReadings, entry.value)

    def _update_machine_sizes(self, load: MachineLoad, wall_s: float) -> MachineReadings:
        before = self._readings or MachineReadings(self._me, wall_s, cores=1, memory_size=1, disk_size=1)
        return replace(
            before,
            wall_s=wall_s,
            cores=load.cores,
            memory_size=load.memory_size,
            disk_size=load.disk_size,
            lacks_landlock=load.lacks_landlock,
            system=load.system,
        )


def _build_hour_sample(load: MachineLoad, wall_s: float, connections: int) -> HourlyPeak:
    return HourlyPeak(wall_s, load.busy_cores, load.memory_used, load.disk_used, connections)


def _find_due_since_s(readings: MachineReadings) -> float | None:
    """Return since when the node has not been up to date.  An installed kernel counts until its reboot."""
    if not (readings.reboot or readings.stale or readings.updates or readings.unseen):
        return None
    return min(readings.due_since_wall_s or readings.wall_s, readings.wall_s)


def _add_update_status(readings: MachineReadings, upkeep: PendingUpdates) -> MachineReadings:
    return replace(readings, reboot=upkeep.reboot, updates=upkeep.updates, unseen=upkeep.unseen)
