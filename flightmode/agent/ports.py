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
    """Moves etcd's leader.  With None, it stays where it is."""
    pulse: Pulse | None = None
    """The heartbeats.  With None, none are sent or heard,
    and a failover waits for the whole ttl."""
    surveyor: Surveyor | None = None
    """Checks what the next failover needs.
    With None, `status` reports that nothing was checked."""
    keeper: Keeper | None = None
    """Watches how full etcd is.  With None, nothing does."""
    refilling: Refilling | None = None
    """Fetches WAL from the backups.  With None, a standby that lacks WAL must be cloned."""
