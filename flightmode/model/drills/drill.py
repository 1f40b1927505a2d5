"""Drills: what is asked for, the drill that runs, its result, and the writers that measure it.

The cluster runs a drill, and a command only asks and watches.  These values are stored in etcd,
and they are also the bodies of the API (`store/codec.py` converts them).
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

DRILL_DUTY: Final = "drills"
"""The stewards' duty.  Its report is a `DrillsRecord`."""

PATH: Final = "/drills"
"""GET answers a `DrillsAnswer`.  POST takes a `DrillStartRequest`, and answers `DrillStartReply` (202) or 409."""
PLAN_PATH: Final = "/drills/plan"
"""GET with `?kinds=primary,host` answers `DrillPlanList`, and changes nothing.  The default is all."""
ABORT_PATH: Final = "/drills/abort"
"""POST ends the running drill and drops the waiting ones.  It answers `DrillStartReply` (202) or 404."""
HISTORY_PATH: Final = "/drills/history"
"""GET answers `DrillResultHistory`."""
DISASTER_PATH: Final = "/drills/disaster"
"""POST takes the `DrillResultRecord` of a disaster drill, and answers `DrillStartReply` (202).  It may be repeated."""
HOLD_PATH: Final = "/drills/hold"
"""A command that changes the cluster POSTs a `DrillHoldRequest`, and gets a `DrillsAnswer` (202)."""
WRITER_PATH: Final = "/drills/writer"
"""A proxy POSTs a `WriterReport` to any one node, and gets `WriterOrders`."""

WRITER_IDLE_S: Final = 5.0
"""How often a proxy asks for orders while it has none."""
WRITER_BUSY_S: Final = 1.0
"""How often it reports while it has some."""
SETTLE_S: Final = 90.0
"""How long a drill's effects stay visible after its end.  Proxies report a whole minute."""


class DrillKind(StrEnum):
    """What a drill rehearses."""

    PRIMARY = "primary"
    """The primary's PostgreSQL is killed."""
    HOST = "host"
    """Everything of Flightmode on the leader's machine stops."""
    LINK = "link"
    """The leader's machine is cut off from the other nodes."""
    STANDBY = "standby"
    """Everything of Flightmode on the sync standby's machine stops."""
    WITNESS = "witness"
    """Everything of Flightmode on the witness stops."""
    ENTRY = "entry"
    """The HAProxy of one web entry stops."""
    RESTORE = "restore"
    """A rehearsal restores the backups.  There is no fault."""
    ALERT = "alert"
    """Everyone gets a test alarm.  There is no fault."""
    DISASTER = "disaster"
    """A command builds a cluster on spare machines.  The cluster only stores the result."""


ALL: Final = tuple(each for each in DrillKind if each is not DrillKind.DISASTER)
"""The kinds that the cluster runs itself, in the order of `--all`."""
WITH_FAULT: Final = frozenset(ALL) - {DrillKind.RESTORE, DrillKind.ALERT}
NEW_LEADER: Final = frozenset((DrillKind.PRIMARY, DrillKind.HOST, DrillKind.LINK))
"""The drills that end with a failover."""


class DrillPhase(StrEnum):
    """The steps of one drill, in their order.  Each has a deadline."""

    GUARD = "guard"
    """It waits until the guard agrees.  Nothing has been touched."""
    READY = "ready"
    """The writers start.  Then the guard is asked again."""
    FAULT = "fault"
    """The fault is on.  For `restore` and `alert`: the work runs."""
    BACK = "back"
    """The fault is over, and the cluster becomes healthy again."""
    COUNT = "count"
    """The writers stop, and look for every row that was acknowledged."""


class DrillVerdict(StrEnum):
    """How a drill ended."""

    PASSED = "passed"
    FAILED = "failed"
    UNKNOWN = "unknown"
    """Something was not seen, so the drill proves nothing."""
    ABORTED = "aborted"
    REFUSED = "refused"
    """The guard did not agree, and nothing was touched."""
    NOT_APPLICABLE = "not applicable"


@dataclass(frozen=True, slots=True)
class DrillRefusal:
    """Why the guard refuses."""

    what: str
    remedy: str = "flightmode status"
    """What to type."""
    wait_s: float | None = None
    """Set if the reason ends by itself after this time."""


@dataclass(frozen=True, slots=True)
class DrillPlan:
    """What a drill would do now."""

    kind: DrillKind
    target: str = ""
    """The node, or for `entry` the application's machine.  Empty if there is no fault."""
    fault: str = ""
    """A sentence for the announcement, as are `expected` and `way_back`."""
    expected: str = ""
    way_back: str = ""
    fault_s: float = 0.0
    """The target ends the fault by itself after this time."""
    limit_s: float | None = None
    """The longest pause that passes.  For `restore` and `alert`: the longest duration."""
    refusals: tuple[DrillRefusal, ...] = ()
    """If all of them have a `wait_s`, a request is accepted, and waits."""
    not_applicable: str = ""
    """Why this cluster has no such drill, if it has none."""


@dataclass(frozen=True, slots=True)
class DrillPlanList:
    cluster: str
    plans: tuple[DrillPlan, ...] = ()


@dataclass(frozen=True, slots=True)
class DrillStartRequest:
    """Asks for drills, which run one after the other.  One that goes wrong ends the rest."""

    kinds: tuple[DrillKind, ...]
    cluster: str
    """The cluster's name, as the confirmation."""
    id: str = ""
    """Up to 32 lower-case letters and digits.  With the same id, the POST may be repeated."""


@dataclass(frozen=True, slots=True)
class DrillStartReply:
    id: str
    """The `request` of its drills and results."""


@dataclass(frozen=True, slots=True)
class DrillRequest:
    """An accepted `DrillStartRequest`, or a run of the schedule.  It is open until its last drill ends."""

    id: str
    kinds: tuple[DrillKind, ...]
    """The kinds that have not begun yet."""
    asked_by: str
    asked_wall_s: float
    expires_wall_s: float
    """No drill of it begins after this time."""
    scheduled: bool = False
    aborted_by: str = ""


@dataclass(frozen=True, slots=True)
class DrillHoldRequest:
    """A command says that it runs, or that it has ended.  It may be repeated."""

    id: str
    """Up to 32 lower-case letters and digits, the same for the whole run."""
    command: str
    """Its words, like `config apply`."""
    has_ended: bool = False


@dataclass(frozen=True, slots=True)
class DrillHold:
    """A command that changes the cluster.  No drill begins while it runs."""

    id: str
    command: str
    until_wall_s: float
    has_ended: bool = False


@dataclass(frozen=True, slots=True)
class DrillMeasurements:
    """What was measured.  None means not measured, never zero."""

    pause_s: float | None = None
    """The longest time without an acknowledged write."""
    writes: int | None = None
    errors: int | None = None
    rows_lost: int | None = None
    web_requests: int | None = None
    web_failed: int | None = None
    whole_after_s: float | None = None
    """From the fault until the cluster was healthy.  Without a fault: how long the work took."""


@dataclass(frozen=True, slots=True)
class DrillWindow:
    """Where and when a drill disturbs the cluster.  Trouble outside it is real."""

    id: str
    kind: DrillKind
    target: str
    from_wall_s: float
    until_wall_s: float
    """Always set: a drill that nobody finishes excuses nothing for long."""
    failover_term: int | None = None
    """As in `DrillResultRecord`."""

    def covers(self, wall_s: float, node: str | None = None) -> bool:
        """Whether trouble at that time, of that node or of the whole cluster, is the drill's."""
        return self.from_wall_s <= wall_s <= self.until_wall_s and node in (None, self.target)


@dataclass(frozen=True, slots=True)
class RunningDrill:
    """The drill that runs."""

    id: str
    request: str
    plan: DrillPlan
    phase: DrillPhase
    began_wall_s: float
    deadline_wall_s: float
    """When this phase ends at the latest."""
    term: int = 0
    """The term before the fault."""
    leader: str = ""
    writers: tuple[str, ...] = ()
    """The proxies that were writing before the fault.  Each must report at the end."""
    fault_wall_s: float | None = None
    """When the fault was ordered.  It is set once, and the target makes it at most once."""
    seen: str = ""
    """The evidence that the fault has happened."""
    whole_wall_s: float | None = None
    ending: DrillVerdict | None = None
    """Set when the drill is cut short.  The fault ends at once, and the way back is watched."""
    why: str = ""
    """The reason for `ending`, or what the drill waits for."""
    is_bypassed: bool = False
    """For `entry`: whether DNS or the floating address has sent customers to another entry."""

    @property
    def window(self) -> DrillWindow | None:
        """None before the fault, and once the drill has failed."""
        plan, failed = self.plan, self.ending is DrillVerdict.FAILED
        if self.fault_wall_s is None or plan.kind not in WITH_FAULT or failed:
            return None
        until_wall_s = self.deadline_wall_s + SETTLE_S
        term = self.failover_term
        return DrillWindow(self.id, plan.kind, plan.target, self.fault_wall_s, until_wall_s, term)

    @property
    def failover_term(self) -> int:
        """The term that the fault begins.  0 if it begins none, or had no effect in its time."""
        is_due = self.phase is DrillPhase.FAULT or bool(self.seen)
        return self.term + 1 if is_due and self.plan.kind in NEW_LEADER else 0


@dataclass(frozen=True, slots=True)
class DrillResultRecord:
    """A drill that has ended."""

    id: str
    kind: DrillKind
    verdict: DrillVerdict
    reason: str
    began_wall_s: float
    ended_wall_s: float
    request: str = ""
    asked_by: str = ""
    scheduled: bool = False
    target: str = ""
    fault_wall_s: float | None = None
    limit_s: float | None = None
    figures: DrillMeasurements = DrillMeasurements()
    refusals: tuple[DrillRefusal, ...] = ()
    failover_term: int | None = None
    """The one term that the drill has begun.  0 if none, and None from an older release."""

    @property
    def window(self) -> DrillWindow | None:
        """None if there was no fault, or if the drill has failed: that trouble is real."""
        failed = self.verdict is DrillVerdict.FAILED
        if self.fault_wall_s is None or self.kind not in WITH_FAULT or failed:
            return None
        until_wall_s = self.ended_wall_s + SETTLE_S
        term = self.failover_term
        return DrillWindow(self.id, self.kind, self.target, self.fault_wall_s, until_wall_s, term)

    @property
    def is_unhealed(self) -> bool:
        """Whether nobody saw the cluster recover from the fault.  It may have been an outage."""
        is_lost = self.verdict is DrillVerdict.UNKNOWN and self.figures.whole_after_s is None
        return is_lost and self.window is not None


@dataclass(frozen=True, slots=True)
class DrillsRecord:
    """The one record that decides.  Every change is a compare-and-swap."""

    request: DrillRequest | None = None
    running: RunningDrill | None = None
    recent: tuple[DrillResultRecord, ...] = ()
    """The last result of each kind, and any other whose window is still open.  Oldest first."""
    failed: tuple[DrillKind, ...] = ()
    """The kinds that have failed, and not passed since.  They stop the schedule."""
    scheduled_wall_s: float = 0.0
    """When the schedule last asked for drills."""
    holds: tuple[DrillHold, ...] = ()

    @property
    def windows(self) -> tuple[DrillWindow, ...]:
        found = [each.window for each in (*self.recent, self.running) if each is not None]
        return tuple(each for each in found if each is not None)


@dataclass(frozen=True, slots=True)
class DrillResultHistory:
    """The last results of each kind, oldest first.  The last one that passed is always kept."""

    results: tuple[DrillResultRecord, ...] = ()

    @property
    def windows(self) -> tuple[DrillWindow, ...]:
        return tuple(each.window for each in self.results if each.window is not None)


@dataclass(frozen=True, slots=True)
class WriterReport:
    """What one proxy's writer has measured since the drill began.  Without a drill it is empty."""

    drill: str = ""
    process: str = ""
    """Tells the processes of one machine apart.  A restarted proxy has lost its count."""
    writes: int = 0
    """Acknowledged writes.  The writer is ready once there is one."""
    errors: int = 0
    pause_s: float = 0.0
    """The longest time without an acknowledged write, including a wait that still lasts."""
    rows_lost: int | None = None
    """Acknowledged rows that are missing.  Set only in the last report, after the count."""
    web_requests: int | None = None
    web_failed: int | None = None
    problem: str = ""
    """Why it can't write or count, or its last error.  At most 300 characters."""
    proxy: str = ""
    """The node that hears the report sets it, from the caller's certificate."""
    web_pause_s: float = 0.0
    """The longest time in which the website did not serve several requests in a row."""


@dataclass(frozen=True, slots=True)
class WriterOrders:
    """What a proxy's writer has to do now."""

    drill: str = ""
    """The drill to write for.  If it is empty or another one, stop and clean up."""
    kind: DrillKind | None = None
    target: str = ""
    count: bool = False
    """Stop writing, look for the acknowledged rows, and report `rows_lost`."""
    for_s: float = 0.0
    """Stop and clean up after this time, unless newer orders arrive."""


@dataclass(frozen=True, slots=True)
class EntryFault:
    """The latest order of an `entry` drill.  It lies with the entry's records."""

    drill: str = ""
    machine: str = ""
    seconds: float = 0.0
    wall_s: float = 0.0
    is_wanted: bool = False

    def is_due(self, wall_s: float) -> bool:
        """Whether the fault may still begin.  An entry asks for orders every five seconds."""
        return self.is_wanted and abs(wall_s - self.wall_s) <= 12.0


@dataclass(frozen=True, slots=True)
class DrillsAnswer:
    """What a command watches.  Its request has ended once `drills.request` is not that one."""

    wall_s: float
    drills: DrillsRecord = DrillsRecord()
    writers: tuple[WriterReport, ...] = ()
    next_wall_s: float | None = None
    """When the schedule runs next.  None without a schedule."""
    schedule_stopped: str = ""
    """Why the schedule does not run, if a failed drill has stopped it."""
