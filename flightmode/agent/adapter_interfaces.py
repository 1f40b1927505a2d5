"""The loop's interfaces to the outside world. The simulator passes its own."""

from dataclasses import dataclass, field

from flightmode.agent.clock import Clock
from flightmode.agent.etcd_upkeep import EtcdSpaceKeeper
from flightmode.agent.failover_readiness_survey import ReadinessSurveyor
from flightmode.agent.login_probe import LoginProber
from flightmode.agent.stop_notice_tracker import StopNotice
from flightmode.agent.wal_order_keeper import WalOrderKeeper
from flightmode.fence.port import Fence
from flightmode.heartbeat.port import HeartbeatService
from flightmode.postgres.major_upgrade.port import MajorUpgrade
from flightmode.postgres.port import LocalWal, OtherCopies, Postgres, WalRefiller
from flightmode.store.port import Store, StoreLeaderPlacement


@dataclass(frozen=True, slots=True)
class AgentAdapters:
    """The adapters that one agent uses.  A witness has neither PostgreSQL nor a fence."""

    clock: Clock
    store: Store
    cluster: str
    """The cluster's name, which is part of the prefix of all its etcd keys (store/keys.py)."""
    postgres: Postgres | None
    fence: Fence | None
    placing: StoreLeaderPlacement | None = None
    """Moves etcd's leader.  With None, it stays where it is."""
    heartbeats: HeartbeatService | None = None
    """Sends and receives heartbeats.  With None, a failover waits for the whole ttl."""
    surveyor: ReadinessSurveyor | None = None
    """Checks what the next failover needs.
    With None, `status` reports that nothing was checked."""
    keeper: EtcdSpaceKeeper | None = None
    """Keeps etcd below its quota.  With None, etcd's space is neither measured nor freed."""
    refilling: WalRefiller | None = None
    """Fetches WAL from the backups.  With None, a standby that lacks WAL must be cloned."""
    notice: StopNotice = field(default_factory=StopNotice)
    """Hears the proxies confirm a planned stop.  If nobody feeds it, no proxy is waited for."""
    major: MajorUpgrade | None = None
    """Upgrades the data directory to another major.  With None, an upgrade fails in its checks."""
    wal_orders: WalOrderKeeper | None = None
    """Tells the sender of WAL what to do.  With None, the witness gets no WAL."""
    completer: OtherCopies | None = None
    """Adds the witness's WAL.  With None, a forced failover says that it did not use the witness."""
    logins: LoginProber | None = None
    local_wal: LocalWal | None = None
    """Reads and continues the WAL of the data directory.  With None, a leader trusts its disk."""
