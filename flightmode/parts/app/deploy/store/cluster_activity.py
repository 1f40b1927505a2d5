"""Reads what else goes on in the cluster, and may keep an order waiting."""

from typing import Final

from flightmode.model.cluster.cluster_state import ClusterRequest, ClusterState, RequestKind
from flightmode.model.drills.drill import DRILL_DUTY, DrillsRecord
from flightmode.model.postgres.major_upgrade import ENDED
from flightmode.parts.app.deploy.rules.orders import ClusterActivity
from flightmode.store import codec, keys
from flightmode.store.alert_requests import FLIGHT_REQUEST, OwnerFlight
from flightmode.store.port import Compare, Store, StoreSnapshot

_WATCHING_COMMANDS: Final = frozenset(("deploy", "rollback"))
"""Their hold outlasts a closed laptop by minutes.  Where they work over SSH, they have the machines' lock."""


async def read_cluster_activity(
    store: Store, cluster: str, wall_s: float
) -> tuple[ClusterActivity, tuple[Compare, ...]]:
    """Return it, and comparisons that fail if a flight, a drill or an upgrade was requested since.

    Raises StoreError.
    """
    flight_key = keys.duty_request(cluster, FLIGHT_REQUEST)
    drills_key = keys.duty_report(cluster, DRILL_DUTY)
    upgrade_key = keys.request(cluster, RequestKind.MAJOR_UPGRADE)
    stewards = await store.read(keys.steward_prefix(cluster))
    agents = await store.read(keys.cluster_prefix(cluster))

    flight = codec.load_from_snapshot(OwnerFlight, stewards, flight_key)
    drills = codec.load_from_snapshot(DrillsRecord, stewards, drills_key) or DrillsRecord()
    state = codec.load_from_snapshot(ClusterState, agents, keys.state(cluster))
    upgrade_request = codec.load_from_snapshot(ClusterRequest, agents, upgrade_key)
    is_upgrade_requested = upgrade_request is not None and upgrade_request.expires_wall_s > wall_s
    is_upgrading = state is not None and state.upgrade is not None and state.upgrade.phase not in ENDED
    commands = {hold.command for hold in drills.holds if not hold.has_ended and hold.until_wall_s > wall_s}
    activity = ClusterActivity(
        flying=flight.by if flight is not None and flight.is_flying(wall_s) else "",
        has_drill=drills.request is not None or drills.running is not None,
        has_major_upgrade=is_upgrade_requested or is_upgrading,
        has_command=not commands <= _WATCHING_COMMANDS,
    )
    return activity, (_compare(stewards, flight_key), _compare(stewards, drills_key), _compare(agents, upgrade_key))


def _compare(snapshot: StoreSnapshot, key: str) -> Compare:
    return Compare(key, snapshot.entries[key].mod_revision if key in snapshot.entries else 0)
