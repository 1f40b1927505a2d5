"""What each node records about the cluster, and the API's answers from that record.

A time is by the clock of the node that recorded it, unless `HistoryEvent.clock` names another.  Nothing
here may hold a value of a query.  All of it is stored or sent, so a new field needs a default.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from flightmode.model.cluster.old_sentences import parse_failed_action, resolve_term_cause
from flightmode.model.cluster.term_cause import TermCause
from flightmode.model.traffic.customer_verdict import CustomerVerdict

FILE: Final = "record/record.sqlite"
"""Below the node's state directory."""
EVERY_S: Final = 10.0
KEPT_DAYS: Final = 30
UPTIME_KEPT_DAYS: Final = 400
"""How long all that `UptimePage` has is kept."""

PATH: Final = "/record"
"""GET with `from`, `to` (Unix time) and `after`: a `HistoryPage`."""
SAMPLES_PATH: Final = "/record/samples"
"""GET with `from`, `to` and `after`: `SamplesPage`."""
SERIES_PATH: Final = "/record/series"
"""GET with `from`, `to` and `points`: `HistorySeries`."""
UPTIME_PATH: Final = "/record/uptime"
"""GET with `from`, `to` and `after`: `UptimePage`."""
LATEST_PATH: Final = "/record/latest"
"""GET: `RecorderStatus`."""
DEPLOYS_PATH: Final = "/record/deploys"
"""POST: the command tells each node of a deploy or a rollback."""

LATENCY_BOUNDS_S: Final = (
    *(0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1),
    *(0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0),
)
"""The upper bounds of the proxy's buckets.  One more bucket holds longer transactions."""


class HistoryEventKind(StrEnum):
    """The kinds of event, and the fields of `HistoryEvent` that each one fills besides `text`."""

    DECISION = "decision"
    """The agent of `node` changed its rule, or acted.  `code` is the rule.  `did`, `failed`, `term`."""
    TERM = "term"
    """`node` began to lead `term`, after `previous`.  `text` is the reason."""
    STOP = "stop"
    """A leader handed over, because it had no PostgreSQL.  `text` says why, and names the load."""
    MODE = "mode"
    """`code` is the new mode, `sync` or `solo`.  `term`."""
    NODE = "node"
    """`node` was seen to change.  `code` is `silent`, `witness`, or the state of its server."""
    FINDING = "finding"
    """A finding appeared.  `code`, `level`, `node`, `hurts`.  `text` is the code's meaning."""
    FINDING_GONE = "finding_gone"
    ALERT = "alert"
    """An alert was raised.  `id`, `code`, `level`, `node`."""
    ALERT_SENT = "alert_sent"
    """Its first message reached `who`."""
    ALERT_ACKNOWLEDGED = "alert_acknowledged"
    """By `who`."""
    ALERT_RESOLVED = "alert_resolved"
    AUDIT_ENTRY = "deed"
    """`who` did `text`.  `code` is its first word, like `switchover`."""
    DEPLOY = "deploy"
    """`code` is `deploy` or `rollback`, `id` the release, `level` `began`, `done` or `failed`."""
    DRILL = "drill"
    """A drill began.  `id`; `code` is its kind, `node` its target, `term` the one before it."""
    DRILL_ENDED = "drill_ended"
    """`level` is its verdict."""
    PAUSE = "pause"
    """The proxy on `node` held `count` clients, from `wall_s` for `lasted_s`."""
    POSTGRES_ERROR = "postgres_error"
    """The server on `node` logged `count` errors.  `code` is the SQLSTATE, `level` the severity."""
    CLIENT_ERROR = "client_error"
    """Clients of the proxy on `node` got `count` errors.  `code` is the SQLSTATE."""
    START = "start"
    """Something started on `node`.  `code` is `machine`, `recorder` or `agent`."""
    AGENT_SILENT = "agent_silent"
    """The agent of `node`, or its API, stopped answering its own recorder."""
    AGENT_BACK = "agent_back"
    STORE_SILENT = "store_silent"
    """etcd stopped answering `node`."""
    STORE_BACK = "store_back"
    CLOCK_STEP = "clock_step"
    """The clock of `node` jumped by `lasted_s`, which may be negative.  `wall_s` is after it."""
    RECORD = "record"
    """Facts are missing: a damaged file was set aside, or `count` events were left out."""


@dataclass(frozen=True, slots=True)
class HistoryEvent:
    """Something that happened at one moment."""

    wall_s: float
    kind: str
    """A `HistoryEventKind`.  A newer node may have others."""
    text: str = ""
    node: str = ""
    """The node or machine that it is about."""
    code: str = ""
    key: str = ""
    """Equal in the records of all nodes for the same fact.  Empty if it is one node's own view."""
    clock: str = ""
    """The node by whose clock `wall_s` is, if that is known to be another than the recorder's."""
    id: str = ""
    level: str = ""
    who: str = ""
    term: int = 0
    previous: str = ""
    hurts: bool = False
    did: tuple[str, ...] = ()
    count: int = 0
    lasted_s: float = 0.0
    failed: str = ""

    @property
    def failed_action(self) -> str:
        """The first action of a decision that failed, or an empty string."""
        return self.failed or parse_failed_action(self.did)

    @property
    def term_cause(self) -> TermCause:
        """Why a term began.  Its event has the kind in `code`, and the old leader's silence in `lasted_s`."""
        recorded = TermCause(self.term, self.code, self.lasted_s or None) if self.code else None
        return resolve_term_cause(recorded, self.term, self.text)


@dataclass(frozen=True, slots=True)
class VerdictSpan:
    """A time with one verdict.  Nothing was recorded between two spans that do not touch."""

    from_s: float
    to_s: float
    customers: CustomerVerdict


@dataclass(frozen=True, slots=True)
class VerdictDay:
    """The seconds of each verdict in one day of UTC.  The rest of the day was not recorded."""

    from_s: float
    served_s: float = 0.0
    hurt_s: float = 0.0
    stopped_s: float = 0.0
    maintenance_s: float = 0.0
    unknown_s: float = 0.0


@dataclass(frozen=True, slots=True)
class TrafficCount:
    """What one process of a proxy or an entry counted between two of its reports.

    Every node hears the same process, so add them up only with `sum_counts`.  A count with failures
    covers about ten seconds, and one without about a minute.
    """

    from_s: float
    to_s: float
    source: str
    """`proxy`, which counts transactions, or `entry`, which counts web requests."""
    machine: str
    process: str
    succeeded: int = 0
    failed: int = 0
    succeeded_before: int = 0
    """The process's own counter at `from_s`."""
    failed_before: int = 0


@dataclass(frozen=True, slots=True)
class RecordedClockOffset:
    """At `wall_s`, the clock of `node` was `ahead_s` ahead of the recorder's.

    That is true within `error_s`.  It is recorded when it changes, and once an hour.
    """

    wall_s: float
    node: str
    ahead_s: float
    error_s: float = 0.0


@dataclass(frozen=True, slots=True)
class ClusterSample:
    """The cluster at one moment, as one node saw it.  None is unknown."""

    wall_s: float
    customers: CustomerVerdict = CustomerVerdict.UNKNOWN
    leader: str = ""
    term: int = 0
    mode: str = ""
    commits_per_s: float | None = None
    """On the primary, as are `connections` and the disk."""
    connections: int | None = None
    disk_used_bytes: int | None = None
    disk_bytes: int | None = None
    lag_bytes: int | None = None
    """The lag of the standby that is furthest behind."""
    succeeded: int = 0
    """The transactions of all proxies since the previous sample."""
    failed: int = 0
    requests: int = 0
    """The web requests of all entries since the previous sample, with the failed ones."""
    failed_requests: int = 0
    latency: tuple[int, ...] = ()
    """How many of the transactions fell into each bucket of `LATENCY_BOUNDS_S`."""


@dataclass(frozen=True, slots=True)
class SeriesPoint:
    """The samples of one step, from `wall_s` on.  None is unknown."""

    wall_s: float
    commits_per_s: float | None = None
    """The mean.  The next four are the highest value."""
    connections: int | None = None
    disk_used_bytes: int | None = None
    disk_bytes: int | None = None
    lag_bytes: int | None = None
    p50_s: float | None = None
    p99_s: float | None = None
    succeeded: int = 0
    failed: int = 0
    requests: int = 0
    failed_requests: int = 0


@dataclass(frozen=True, slots=True)
class HistoryPage:
    """One page of what a node has recorded about a period.  Each list is oldest first."""

    node: str
    wall_s: float
    """The node's clock when it answered."""
    events: tuple[HistoryEvent, ...] = ()
    spans: tuple[VerdictSpan, ...] = ()
    """Those that overlap the period, uncut."""
    counts: tuple[TrafficCount, ...] = ()
    """With `counts=all` in the query, all.  Otherwise only those with failures."""
    offsets: tuple[RecordedClockOffset, ...] = ()
    """Those of the period, and of the hour before it."""
    after: str = ""
    """If not empty, ask again with this `after`, and join the lists."""


@dataclass(frozen=True, slots=True)
class SamplesPage:
    """One page of a node's samples."""

    node: str
    wall_s: float
    samples: tuple[ClusterSample, ...] = ()
    after: str = ""


@dataclass(frozen=True, slots=True)
class HistorySeries:
    """A period in even steps, for plots."""

    node: str
    wall_s: float
    step_s: float = EVERY_S
    points: tuple[SeriesPoint, ...] = ()
    """One for every step.  A step without samples has only its time."""
    pauses: tuple[HistoryEvent, ...] = ()
    """The longest pause of each step that has one."""


@dataclass(frozen=True, slots=True)
class UptimePage:
    """One page of what is kept for `UPTIME_KEPT_DAYS`."""

    node: str
    wall_s: float
    days: tuple[VerdictDay, ...] = ()
    spans: tuple[VerdictSpan, ...] = ()
    events: tuple[HistoryEvent, ...] = ()
    """The terms, the pauses and the drills."""
    after: str = ""
    offsets: tuple[RecordedClockOffset, ...] = ()


@dataclass(frozen=True, slots=True)
class RecorderStatus:
    """A node's clock, and whether it records."""

    node: str
    wall_s: float
    sample: ClusterSample | None = None
    problem: str = ""
    """Why it does not record.  Empty if it does."""


def sum_counts(counts: Iterable[TrafficCount]) -> tuple[int, int]:
    """Return how many succeeded and failed.  What several nodes have recorded counts once."""
    of_process: dict[tuple[str, str, str], list[TrafficCount]] = {}
    for each in counts:
        of_process.setdefault((each.source, each.machine, each.process), []).append(each)
    groups = of_process.values()
    return (
        sum(_range_union_size((each.succeeded_before, each.succeeded) for each in one) for one in groups),
        sum(_range_union_size((each.failed_before, each.failed) for each in one) for one in groups),
    )


def _range_union_size(ranges: Iterable[tuple[int, int]]) -> int:
    """Return the size of the union of ranges, each given by its start and its length."""
    total = reached = 0
    for start, length in sorted(ranges):
        total += max(start + length - max(start, reached), 0)
        reached = max(reached, start + length)
    return total


def latency_quantile_s(latency: Sequence[int], share: float) -> float | None:
    """Estimate the time within which that share of the transactions ended.  None without any."""
    rank, lower_s = share * sum(latency), 0.0
    for count, upper_s in zip(latency, LATENCY_BOUNDS_S, strict=False):
        if count and rank <= count:
            return lower_s + (upper_s - lower_s) * rank / count
        rank, lower_s = rank - count, upper_s
    return lower_s if any(latency) else None
