"""Reads which other operations are under way in the cluster, because an order may have to wait for them."""

from typing import Final

from flightmode.model.cluster.cluster_state import ClusterRequest, ClusterState, RequestKind
from flightmode.model.drills.drill import DRILL_DUTY, DrillsRecord
from flightmode.model.postgres.major_upgrade import ENDED
from flightmode.parts.app.deploy.rules.orders import ClusterActivity
from flightmode.store import codec, keys
from flightmode.store.alert_requests import FLIGHT_REQUEST, OwnerFlight
from flightmode.store.port import Compare, Store, StoreSnapshot

_WATCHING_COMMANDS: Final = frozenset(("deploy", "rollback"))
"""Commands whose hold on the drills doesn't count as activity.

Such a hold remains for minutes after a laptop is closed.  When they work over SSH, the machines' lock protects them.
"""


async def read_cluster_activity(
    store: Store, cluster: str, wall_s: float
) -> tuple[ClusterActivity, tuple[Compare, ...]]:
    """Return the activity, and conditions for a transaction that fail after a new flight, drill or upgrade.

    Raises StoreError.
    """
    flight_key = keys.duty_request(cluster, FLIGHT_REQUEST)
    drills_key = keys.duty_report(cluster, DRILL_DUTY)
    upgrade_key = keys.request(cluster, RequestKind.MAJOR_UPGRADE)
    steward_keys = await store.read(keys.steward_prefix(cluster))
    cluster_keys = await store.read(keys.cluster_prefix(cluster))

    flight = codec.load_from_snapshot(OwnerFlight, steward_keys, flight_key)
    drills = codec.load_from_snapshot(DrillsRecord, steward_keys, drills_key) or DrillsRecord()
    state = codec.load_from_snapshot(ClusterState, cluster_keys, keys.state(cluster))
    upgrade_request = codec.load_from_snapshot(ClusterRequest, cluster_keys, upgrade_key)
    is_upgrade_requested = upgrade_request is not None and upgrade_request.expires_wall_s > wall_s
    is_upgrading = state is not None and state.upgrade is not None and state.upgrade.phase not in ENDED
    running_commands = {hold.command for hold in drills.holds if not hold.has_ended and hold.until_wall_s > wall_s}
    activity = ClusterActivity(
        flying=flight.by if flight is not None and flight.is_flying(wall_s) else "",
        has_drill=drills.request is not None or drills.running is not None,
        has_major_upgrade=is_upgrade_requested or is_upgrading,
        has_command=not running_commands <= _WATCHING_COMMANDS,
    )
    conditions = (
        _compare_revision(steward_keys, flight_key),
        _compare_revision(steward_keys, drills_key),
        _compare_revision(cluster_keys, upgrade_key),
    )
    return activity, conditions


def _compare_revision(snapshot: StoreSnapshot, key: str) -> Compare:
    return Compare(key, snapshot.entries[key].mod_revision if key in snapshot.entries else 0)
