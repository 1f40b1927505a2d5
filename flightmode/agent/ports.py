"""The loop's interfaces to the outside world. The simulator passes its own."""

from dataclasses import dataclass

from flightmode.agent.clock import Clock
from flightmode.agent.etcd_upkeep import Keeper
from flightmode.agent.survey import Surveyor
from flightmode.fence.port import Fence
from flightmode.heartbeat.port import Pulse
from flightmode.postgres.port import Postgres, Refilling
from flightmode.store.port import Placing, Store


@dataclass(frozen=True, slots=True)
class Hands:
    """One of each.  A witness has neither Postgres nor a fence."""

    clock: Clock
    store: Store
    cluster: str
    """The cluster's name: below it lie all its keys (store/keys.py)."""
    postgres: Postgres | None
    fence: Fence | None
    placing: Placing | None = None
    """None: etcd's leader is left where it is."""
    pulse: Pulse | None = None
    """None: no heartbeats are sent or heard, and a failover waits for the whole ttl."""
    surveyor: Surveyor | None = None
    """None: nobody looks whether the next failover has what it needs, and `status` says so."""
    keeper: Keeper | None = None
    """None: nobody looks how full etcd is."""
    refilling: Refilling | None = None
    """None: a standby that lacks WAL can only be copied."""
