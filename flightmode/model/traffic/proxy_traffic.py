"""What a proxy's clients got: the proxy's counters, and the report that it sends to the nodes."""

from dataclasses import dataclass
from typing import Final

from flightmode.model.app.app_report import AppReport
from flightmode.model.traffic.app_machine_updates import SystemUpdates
from flightmode.model.traffic.traffic_totals import TrafficTotals

PATH: Final = "/traffic"
EVERY_S: Final = 5.0
"""How often a proxy reads its counters and reports to every node."""
STALLED_S: Final = 15.0
"""A statement or a wait for a server that lasts this long is stalled.  A failover is shorter."""
SLOW_S: Final = 5.0
"""A transaction that took longer is slow."""
SLOW_WAIT_S: Final = 2.5
"""A wait for a server that took longer is slow."""
NO_ROOM: Final = "53300"
WRAPAROUND: Final = "54000"
GAVE_UP: Final = "FM000"
"""Stands for a SQLSTATE when a client hung up after more than `SLOW_S` without an answer."""

Timeline = tuple[int, ...]
"""A count for each sample of the last minute, oldest first.  Empty if all are zero."""


@dataclass(frozen=True, slots=True)
class ErrorCount:
    """How often clients got one kind of error since the proxy started."""

    sqlstate: str
    count: int
    message: str = ""
    """The latest message, in PostgreSQL's or the proxy's words."""
    by_hand: bool = False
    """Whether the client was an interactive tool such as psql."""


@dataclass(frozen=True, slots=True)
class PoolQueue:
    """The clients of one pool that wait right now."""

    waiting: int = 0
    """How many wait for a server."""
    oldest_wait_s: float = 0.0
    stalled: int = 0
    """How many have waited `STALLED_S` for the answer to one statement."""
    oldest_statement_s: float = 0.0
    paused: bool = False
    """Whether an operator has paused the pool."""
    why: str = ""
    """Why the last login to a server failed."""
    busy_servers: int = 0
    """How many servers other clients hold; 0 if nobody waits."""
    server_pids: tuple[int, ...] = ()
    """The pool's sessions on the primary.  They are only listed with `busy_servers`."""


@dataclass(frozen=True, slots=True)
class PoolSlowdown:
    """Transactions that take much longer than is usual in their pool, and have displaced the fast ones."""

    count: int
    """How many took longer than `limit_s` in the last 25 seconds."""
    limit_s: float
    usual_s: float
    """Before that, half of all transactions ended within this time."""


@dataclass(frozen=True, slots=True)
class PoolCounts:
    """One pool's counters since the proxy started.  The proxy's own probe is not counted."""

    database: str
    user: str
    succeeded: int = 0
    """Transactions that ended without an error."""
    slow: int = 0
    slow_waits: int = 0
    errors: tuple[ErrorCount, ...] = ()
    queue: PoolQueue = PoolQueue()
    latency: tuple[int, ...] = ()
    """The transactions in each bucket of `LATENCY_BOUNDS_S`."""
    transaction_s: float = 0.0
    """The time that all transactions took together."""


@dataclass(frozen=True, slots=True)
class ProxySample:
    """A proxy's counters at one moment."""

    now_s: float
    pools: tuple[PoolCounts, ...] = ()
    refused: tuple[ErrorCount, ...] = ()
    """The logins that failed."""


@dataclass(frozen=True, slots=True)
class RecentErrors:
    """The recent errors of one kind."""

    sqlstate: str
    message: str = ""
    by_hand: bool = False
    count: int = 0
    """How many there were in the last minute."""
    total: int = 0
    """How many there were in the series.  A pause of two minutes ends a series."""
    bursts: int = 0
    """How many of the proxy's samples had some, in the series."""
    lasted_s: float = 0.0
    """The time from the first to the last of the series."""
    ago_s: float = 0.0
    """The time since the last one."""
    timeline: Timeline = ()


@dataclass(frozen=True, slots=True)
class PoolTraffic:
    """What the clients of one database and role got in the last minute."""

    database: str
    user: str
    succeeded: int = 0
    usual: int = 0
    """The successes of the minute before traffic collapsed and clients stalled; otherwise 0."""
    successes: Timeline = ()
    slow: Timeline = ()
    slow_waits: Timeline = ()
    failures: tuple[RecentErrors, ...] = ()
    queue: PoolQueue = PoolQueue()
    slowdown: PoolSlowdown | None = None


@dataclass(frozen=True, slots=True)
class IdleProbeResult:
    """The result of a proxy's own login and statement, which it tries while it is idle."""

    failing_s: float = 0.0
    """How long the probes have failed; 0 if the last one passed, or clients are served."""
    why: str = ""


@dataclass(frozen=True, slots=True)
class LibraryLoadFailure:
    """A node that accepts a proxy's login only without the server library."""

    node: str
    why: str


@dataclass(frozen=True, slots=True)
class ServerLibraryUse:
    """Where and why a proxy works without its library in PostgreSQL."""

    is_off: bool = False
    """Whether its settings turn the library off."""
    crashed_on: tuple[str, ...] = ()
    """The nodes whose crashes make it leave the library out everywhere."""
    failures: tuple[LibraryLoadFailure, ...] = ()


@dataclass(frozen=True, slots=True)
class ProxyTraffic:
    """A proxy's report about the last minute."""

    process: str = ""
    """Tells the processes of one machine apart, because two run during a takeover."""
    pools: tuple[PoolTraffic, ...] = ()
    refused: tuple[RecentErrors, ...] = ()
    """The logins that failed."""
    locked_out: bool = False
    """Whether steady traffic ended when logins began to fail, and has not come back."""
    probed: IdleProbeResult = IdleProbeResult()
    leaving: bool = False
    """Whether this is the last report of a proxy that was told to stop."""
    confirms_stops: bool = False
    """Always set.  A leader of 0.3.0 or ce759504 waits only for such a proxy in a planned stop."""
    totals: TrafficTotals | None = None
    """For the nodes' records."""
    app: AppReport | None = None
    """The machine's release and workers.  None: it knows of no application."""
    server_library: ServerLibraryUse | None = None
    """Where it lacks the library.  None in its last report."""
    system: SystemUpdates | None = None
    """The machine's pending updates.  None: a node, or not checked yet."""
