"""Gives a cluster in a lab its replication origins before the first client connects.

The leader's steward would need a few seconds, and many labs run no steward.
"""

import time
from typing import Final

import structlog

from flightmode.config import Config
from flightmode.config.derived.derived_values import locations_of
from flightmode.demo.cluster.config_files import node_user
from flightmode.demo.cluster.host_names import DATABASES
from flightmode.errors import PostgresError, RehearsalFailed
from flightmode.model.postgres.replication_origins import ORIGINS_DUTY, OriginsReport
from flightmode.older_releases.create_replication_origins import OriginsDuty
from flightmode.polling import Poll
from flightmode.postgres.replication_origins import ReplicationOrigins
from flightmode.postgres.settings import PostgresConfig, PostgresPeer
from flightmode.store import codec, keys
from flightmode.store.port import Put, Store

_POLL_S: Final = 0.2


async def create_origins(config: Config, store: Store, leader: str, within_s: float) -> None:
    """Do the steward's duty until nothing is left, and report that.  Raises RehearsalFailed."""
    servers = {name: ReplicationOrigins(_node_postgres_config(config, name)) for name in DATABASES}
    silent = structlog.wrap_logger(structlog.ReturnLogger())
    # The nodes admit only each other over the network, so ask each on its own socket.
    keep = OriginsDuty(servers[leader], lambda name: servers[name].read_node_capacity(name), silent)
    async for _ in Poll(within_s, _POLL_S):
        try:
            left = await keep.ensure_origins()
        except PostgresError as failure:
            # A steward may be creating them at the same moment.
            left = (failure.message,)
        if not left:
            key = keys.duty_report(config.cluster.name, ORIGINS_DUTY)
            await store.commit((), (Put(key, codec.dump(OriginsReport(time.time()))),))
            return
    text = f"could not create the replication origins: {'; '.join(left)}"
    raise RehearsalFailed(text, hint="flightmode demo --keep")


def _node_postgres_config(config: Config, name: str) -> PostgresConfig:
    """Describe a node's server, as far as a connection to its socket needs it."""
    places, user, nodes = locations_of(config, name), node_user(), config.nodes
    assert config.postgres.bin_dir is not None
    others = (each for each in DATABASES if each != name)
    return PostgresConfig(
        name=name,
        host=nodes[name].host,
        port=nodes[name].postgres_port,
        data_dir=places.data_dir,
        bin_dir=config.postgres.bin_dir,
        socket_dir=places.socket_dir,
        secrets_dir=places.secrets_dir,
        log=places.postgres_log,
        tls_dir=None,
        peers=tuple(PostgresPeer(each, nodes[each].host, nodes[each].postgres_port) for each in others),
        parameters=(),
        hba=(),
        user=user.pw_name,
        uid=user.pw_uid,
        gid=user.pw_gid,
        pg_major=config.cluster.postgres_major,
    )
