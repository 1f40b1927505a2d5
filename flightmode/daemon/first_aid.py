"""Builds the steward's duty `first-aid`."""

from functools import partial
from typing import TYPE_CHECKING

from flightmode.agent.clock import SystemClock
from flightmode.alert.requests import FLIGHT, Flight
from flightmode.config import locations_of
from flightmode.config.derive import api_url, list_database_nodes
from flightmode.daemon.factories import postgres_config
from flightmode.pki.tls_contexts import hasty_context
from flightmode.postgres.health.activity import Sessions
from flightmode.postgres.health.freeze import freeze_oldest
from flightmode.process.guarded_path import GuardedPath
from flightmode.steward.alerts.status_client import ApiStatusClient
from flightmode.steward.duty import Duty, Where
from flightmode.steward.first_aid import EVERY_S, NAME, FirstAid, Means
from flightmode.store import codec, keys
from flightmode.store.port import Store

if TYPE_CHECKING:
    from flightmode.config import Config


def first_aid_duty(config: "Config", node: str, store: Store) -> Duty:
    """Build the duty of a database node."""
    places, server = locations_of(config, node), postgres_config(config, node)
    urls = {name: api_url(config, name) for name in config.nodes}
    tls = hasty_context(places.tls_dir)
    nodes = ApiStatusClient(node, urls, tls)
    databases = ApiStatusClient(node, {x: urls[x] for x in list_database_nodes(config)}, tls)

    async def flight() -> Flight | None:
        key = keys.wish(config.cluster.name, FLIGHT)
        return codec.load_at(Flight, await store.read(key), key)

    freeze = partial(freeze_oldest, server)
    means = Means(Sessions(server), freeze, nodes, flight, SystemClock().wall_s, databases)
    one = FirstAid(node, config.alerts.first_aid, GuardedPath(places.state_dir, "steward"), means)
    return Duty(NAME, Where.EVERYWHERE, EVERY_S, one.work, alone=one.alone)
