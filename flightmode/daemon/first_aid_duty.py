"""Builds the steward's duty `first-aid`."""

from functools import partial
from typing import TYPE_CHECKING

from flightmode.agent.clock import SystemClock
from flightmode.alert.user_requests import FLIGHT, OwnerFlight
from flightmode.config import locations_of
from flightmode.config.derived_values import api_url, list_database_nodes
from flightmode.daemon.factories import postgres_config
from flightmode.pki.tls_contexts import fast_client_context
from flightmode.postgres.health.activity import PrimarySessions
from flightmode.postgres.health.vacuum_freeze import freeze_oldest_tables
from flightmode.process.guarded_path import GuardedPath
from flightmode.steward.alerts.status_client import ApiStatusClient
from flightmode.steward.duty import Duty, DutyPlacement
from flightmode.steward.first_aid import EVERY_S, NAME, FirstAidDependencies, FirstAidDuty
from flightmode.store import codec, keys
from flightmode.store.port import Store

if TYPE_CHECKING:
    from flightmode.config import Config


def build_first_aid_duty(config: "Config", node: str, store: Store) -> Duty:
    """Build the duty of a database node."""
    places, server = locations_of(config, node), postgres_config(config, node)
    urls = {name: api_url(config, name) for name in config.nodes}
    tls = fast_client_context(places.tls_dir)
    nodes = ApiStatusClient(node, urls, tls)
    databases = ApiStatusClient(node, {x: urls[x] for x in list_database_nodes(config)}, tls)

    async def flight() -> OwnerFlight | None:
        key = keys.duty_request(config.cluster.name, FLIGHT)
        return codec.load_from_snapshot(OwnerFlight, await store.read(key), key)

    freeze = partial(freeze_oldest_tables, server)
    means = FirstAidDependencies(PrimarySessions(server), freeze, nodes, flight, SystemClock().wall_s, databases)
    one = FirstAidDuty(node, config.alerts.first_aid, GuardedPath(places.state_dir, "steward"), means)
    return Duty(NAME, DutyPlacement.EVERYWHERE, EVERY_S, one.work, alone=one.work_without_etcd)
